"""Compares and edits policy map entries without the policy engine, so that agents can. No I/O."""
