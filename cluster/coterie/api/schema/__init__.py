"""The building blocks of the contract: base classes, types of fields, operations, feature levels."""
