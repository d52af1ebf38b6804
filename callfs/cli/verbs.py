"""Lets every group of commands accept the usual synonyms of its verbs."""

import click

SYNONYMS = {
    "list": ("ls",),
    "ls": ("list",),
    "add": ("create",),
    "create": ("add",),
    "remove": ("rm", "delete"),
    "delete": ("rm", "remove"),
    # Not the reverse: someone who types `user revoke` may want to end the keys, and keep the user.
    "revoke": ("rm", "remove", "delete"),
}
"""The other names of each verb. The help and the completion do not show them."""


class VerbGroup(click.Group):
    """A group whose commands also have the names in :data:`SYNONYMS`."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the command with this name, or else the only one that has it as a synonym."""
        meant = [command for name, command in self.commands.items() if cmd_name in SYNONYMS.get(name, ())]
        return self.commands.get(cmd_name) or (meant[0] if len(meant) == 1 else None)
