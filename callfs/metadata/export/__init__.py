"""Export and import of all metadata as JSON Lines, which moves a store to any other store type."""
