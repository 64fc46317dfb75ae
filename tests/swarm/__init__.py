"""Random logs over all commands of the contract, with snapshots through the real codec.

Each seed uses its own subset of the commands, optional fields and limits. A log with all of them rarely gets
far in any one direction. `commands.py` makes commands from their types, `logs.py` puts them into entries,
and `laws.py` has the checks. `make check` runs some seeds, and `make swarm SEEDS=0:10000` any number.

Source: Groce et al., "Swarm Testing" (2012).
"""
