"""The zoo: intentionally planted bugs, to test whether the checks find them.

Production code has no switches. A bug is a patch of classes that is applied from outside: around a
simulated cluster, or in a node's process before it starts (`serve.py`, which requires
COTERIE_ZOO=1). Each bug names the check that must find it; if none finds it, a check or a fault is
missing.

`bug.py` defines planted bugs; `engine.py`, `node.py`, `machine.py` and others contain them by
layer; `registry.py` lists them; `hunt.py` searches for them with and without the bug;
`python -m jepsen.zoo` does this for all and writes the table.
"""
