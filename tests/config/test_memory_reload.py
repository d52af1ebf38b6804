"""The memory budget is the only limit that a reload does not change."""

from callfs.config.reload import Changes, apply_reload, reloadable_changes


def test_the_budget_needs_a_restart(folder):
    old = folder.load("limits: {memory: 512MiB, link_generate_rate: 1}").config
    new = folder.load("limits: {memory: 1GiB, link_generate_rate: 2}").config
    assert reloadable_changes(old, new) == Changes(("limits.link_generate_rate",), ("limits.memory",))
    limits = apply_reload(old, new).limits
    assert (limits.memory, limits.link_generate_rate) == (old.limits.memory, 2)
