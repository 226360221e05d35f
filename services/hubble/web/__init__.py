"""Web page: the server of what web/ builds, and of the calls that it makes (docs/web.md)."""
