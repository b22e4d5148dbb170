"""Tests of ``lock.transaction`` on SQLAlchemy."""
