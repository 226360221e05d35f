"""Inspection: what stored policies do now. It reads the other rooms, and changes none."""
