"""The SDK inside of programs that own the process, its signals and its threads."""
