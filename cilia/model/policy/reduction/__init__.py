"""Derives a stricter, acceptable version of a policy that Cilia refuses.

The API server or a watched directory keeps a refused policy, so its author relies on it. Cilia
stores a *reduced* version in its place. That version isolates the same pods, allows no more and
denies no less. It is an ordinary document, which the engine enforces like any other.
"""
