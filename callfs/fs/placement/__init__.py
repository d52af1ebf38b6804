"""Where content is stored: placement rules, the choice for new content, and relocation."""
