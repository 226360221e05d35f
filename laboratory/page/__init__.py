"""Web page in the laboratory: a browser, and clusters with traffic to look at."""
