"""The hubble component, which serves Hubble's API, the web page and the flow history."""
