"""Decides which listener and rule take a request. Envoy's configuration uses the same order."""
