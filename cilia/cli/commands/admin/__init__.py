"""Commands that install, configure, back up and remove Cilia."""
