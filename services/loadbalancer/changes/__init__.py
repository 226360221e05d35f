"""Changes: planned, admitted, and stored in one transaction each."""
