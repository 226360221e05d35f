"""The pure logic of egress gateway policies, shared by the components and the command line."""
