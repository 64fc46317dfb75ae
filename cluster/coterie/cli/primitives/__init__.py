"""The subcommands of each primitive, which `coterie.cli.support.verbs` runs."""
