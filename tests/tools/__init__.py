"""Checks that are too long for the test suite. Each is a script, and some tests run a part of one."""
