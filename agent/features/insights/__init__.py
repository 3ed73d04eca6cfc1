"""Failure prediction, local incidents and advice."""
