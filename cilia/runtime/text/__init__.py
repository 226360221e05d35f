"""Text formats that keep a user's strings as they are."""
