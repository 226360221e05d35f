"""A delta ADS server. It knows the types of resources, but nothing about policy."""
