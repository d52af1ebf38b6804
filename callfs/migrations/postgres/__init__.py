"""Upgrades the tables of a PostgreSQL store. ``upgrade`` runs the scripts in ``schema/``."""
