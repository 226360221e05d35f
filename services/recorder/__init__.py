"""The recorder component, which summarises flows so that policies can be tested on them."""
