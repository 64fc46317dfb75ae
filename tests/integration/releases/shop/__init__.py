"""An application that follows the pages of 0.6.0. It must run unchanged with every later version.

Each function prints one line with its arguments.
"""
