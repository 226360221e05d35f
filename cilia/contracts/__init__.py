"""The definitions that components share: IDs, table rows, requests, NATS subjects and etcd keys.

Compatibility rules: fields are only ever added, always with a default, and at the end if the struct
is ``array_like``. A name never changes its meaning. A change that breaks these rules needs a new
version token in :mod:`cilia.contracts.subjects`.

A fixed set of choices is an enum, whose values are the text on the wire. A reader rejects an
unknown value with an error that names the field.
"""
