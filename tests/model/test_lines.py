"""The rule for backups of several copies of a store, in a directory and in a repository."""

import random
from pathlib import Path

import pytest

from callfs.cli.backups.divergence import review
from callfs.offline.generation import CLUSTER
from tests.model.copies import DAY, NODE, Directory, Repository, World
from tests.model.seeds import chosen_seeds


@pytest.fixture(params=[Directory, Repository])
def new_place(request, tmp_path_factory):
    def create(seed=0):
        world = World(random.Random(seed))
        return world, request.param(world, tmp_path_factory.mktemp("backups"))

    return create


def play(world, place, steps):
    """Run random steps, and check the promise after each."""
    chance, stores, saved, newest = world.random, [world.new_store()], [], {}
    kinds = {}
    for _ in range(steps):
        index, step = chance.randrange(len(stores)), chance.random()
        store = stores[index]
        if step < 0.2:
            store.write()
        elif step < 0.3:
            for _ in range(chance.choice([1, 1, 12])):
                store.start()
        elif step < 0.34:
            store.expire_history()
            store.trim(chance.choice([1, 5]))
        elif step < 0.38:
            store.offset = chance.choice([0, -400 * DAY, 400 * DAY])
        elif step < 0.42:
            saved.append((store, store.clone()))
        elif step < 0.46:
            stores.append(store.clone().start())
        elif step < 0.52 and saved:  # a snapshot is reverted, or the database loses commits
            original, earlier = chance.choice(saved)
            if original in stores:
                later = original.rewound_to(earlier) if chance.random() < 0.5 else earlier.clone().start()
                stores[stores.index(original)] = later
        elif step < 0.55:
            stores[index] = store.migrated()
            kinds[stores[index]] = chance.choice([NODE, NODE, CLUSTER])
        elif step < 0.61 and place.contents:
            stores.append(place.restore(chance.choice(list(place.manifests()))))
        elif step < 0.64 and len(stores) > 1:
            stores.remove(store)
        else:
            is_forced = chance.random() < 0.08
            name, is_diverged = place.back_up(store, chance.choice([1, 1, 3]), is_forced, kinds.get(store, NODE))
            newest[store] = place.changes(name)[-1]
            assert not (is_forced and is_diverged)
            chosen, named = place.choose()
            assert chosen == name or not is_forced
            offered = [place.changes(each) for each in place.manifests() if each == chosen or each in named]
            for change in newest.values():
                assert any(change in each for each in offered), "a change is neither restored nor named"


@pytest.mark.parametrize("first", [0, *(pytest.param(each, marks=pytest.mark.full) for each in (1000, 2000))])
def test_the_newest_change_of_each_line_is_restored_or_named(new_place, first):
    for seed in chosen_seeds(range(first, first + (1000 if first else 25))):
        try:
            play(*new_place(seed), steps=70)
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.parametrize("seed", range(5))
def test_a_store_without_a_second_copy_never_diverges(new_place, seed):
    world, place = new_place(seed)
    store = world.new_store()
    for _ in range(40):
        earlier = store.clone()
        name, is_diverged = place.back_up(store.write() if world.random.random() < 0.7 else store)
        assert (is_diverged, place.choose()[0]) == (False, name)
        store.offset = world.random.choice([0, -DAY])
        match world.random.randrange(5):
            case 0:
                store = store.migrated()
            case 1:
                store = store.rewound_to(earlier)
            case 2:
                store = place.restore(world.random.choice(list(place.manifests())))
            case _:
                store.start().trim(1)


def test_a_forgotten_trial_does_not_displace_production(new_place):
    world, place = new_place()
    production = world.new_store()
    trial = place.restore(place.back_up(production)[0])
    assert not place.back_up(trial)[1]
    for _ in range(12):
        wanted, is_diverged = place.back_up(production.write().start())
        trial.expire_history()
        trial.trim(1)
        stale, _ = place.back_up(trial.start(), keep=1)
        assert (is_diverged, place.choose()) == (True, (wanted, {stale}))
    assert not place.back_up(production, is_forced=True)[1]
    assert place.back_up(trial)[1]


def test_a_drill_does_not_take_over_after_further_changes(new_place):
    world, place = new_place()
    production = world.new_store()
    drill = place.restore(place.back_up(production)[0])
    tuesday, _ = place.back_up(production.write())
    for _ in range(3):
        stale, is_diverged = place.back_up(drill, keep=1)
        assert (is_diverged, place.choose()) == (True, (tuesday, {stale}))
    assert len(place.manifests()) == 3
    changed, _ = place.back_up(drill.write())
    assert place.choose() == (None, {tuesday, changed})


def test_a_restore_of_an_older_backup_takes_over_and_keeps_the_newest(new_place):
    world, place = new_place()
    old = world.new_store()
    first, _, last = (place.back_up(old.write(), keep=3)[0] for _ in range(3))
    new = place.restore(first)
    name, is_diverged = place.back_up(new, keep=1)
    assert (is_diverged, set(place.manifests()), place.choose()) == (False, {last, name}, (name, {last}))
    unchanged, _ = place.back_up(old.start())
    assert place.choose() == (name, {unchanged})


def test_an_old_machine_does_not_displace_its_successor(new_place):
    world, place = new_place()
    old = world.new_store()
    new = place.restore(place.back_up(old)[0])
    name, _ = place.back_up(new.write(), keep=1)
    assert set(place.manifests()) == {name}
    stray, is_diverged = place.back_up(old.start().write(), keep=1)
    assert (is_diverged, place.choose()) == (True, (name, {stray}))


@pytest.mark.parametrize("clone_is_first", [False, True])
def test_only_the_original_has_changed_since_a_clone_was_made_between_backups(new_place, clone_is_first):
    world, place = new_place()
    original = world.new_store()
    place.back_up(original)
    clone = original.write().clone().start()
    order = [original.write().start(), clone][:: -1 if clone_is_first else 1]
    names = {store: place.back_up(store, keep=1)[0] for store in order}
    assert place.choose() == (names[original], {names[clone]})


@pytest.mark.parametrize("writes", [1, 2, 3])
def test_a_snapshot_with_memory_is_reverted(new_place, writes):
    world, place = new_place()
    store = world.new_store()
    reverted = store.clone()
    lost, _ = place.back_up(store.write().write())
    for _ in range(writes):
        reverted.write()
    name, is_diverged = place.back_up(reverted, keep=1)
    assert (is_diverged, place.choose()) == (True, (None, {lost, name}))


def test_a_trial_of_a_cluster_is_a_single_server(new_place):
    world, place = new_place()
    cluster = world.new_store()
    trial = place.restore(place.back_up(cluster, node=CLUSTER)[0])
    place.back_up(trial)
    wanted, is_diverged = place.back_up(cluster.write(), node=CLUSTER)
    stale, _ = place.back_up(trial, keep=1)
    assert (is_diverged, place.choose()) == (True, (wanted, {stale}))


def test_a_single_server_with_another_id_has_replaced_a_cluster(new_place):
    world, place = new_place()
    server = place.restore(place.back_up(world.new_store(), node=CLUSTER)[0])
    name, _ = place.back_up(server.write(), node="former-member")
    assert place.choose() == (name, set())


def test_a_rewound_store_keeps_the_last_earlier_backup(new_place):
    world, place = new_place()
    store = world.new_store()
    earlier = store.clone()
    _, last = (place.back_up(store.write())[0] for _ in range(2))
    store = store.rewound_to(earlier)
    for _ in range(2):
        name, is_diverged = place.back_up(store.write(), keep=1)
        assert (is_diverged, set(place.manifests()), place.choose()) == (False, {last, name}, (name, {last}))


def test_a_rewind_does_not_make_a_diverged_store_the_owner(new_place):
    world, place = new_place()
    original = world.new_store()
    clone = original.clone().start()
    place.back_up(original.write())
    assert place.back_up(clone)[1]
    assert place.back_up(clone.rewound_to(clone))[1]


def test_a_replica_that_lags_has_not_diverged_unless_it_has_gone_another_way(new_place):
    world, place = new_place()
    store = world.new_store()
    lagging = store.clone()
    newest, _ = place.back_up(store.write().start().start())
    behind, is_diverged = place.back_up(lagging, keep=1, may_lag=True)
    assert (is_diverged, place.choose()) == (False, (newest, {behind}))
    caught_up, is_diverged = place.back_up(store, keep=1, may_lag=True)
    assert (is_diverged, set(place.manifests())) == (False, {caught_up})
    assert place.back_up(lagging.start(), may_lag=True)[1]


def test_two_copies_that_send_at_the_same_moment_keep_both_snapshots():
    place = Repository(world := World(random.Random(0)))
    one = world.new_store()
    place.back_up(one)
    other, before = one.clone().start(), dict(place.tags)
    first, _ = place.back_up(one.write())
    sent, place.tags = place.tags, before
    place.back_up(other.write())
    place.tags = sent | place.tags
    for _ in range(3):
        second, is_diverged = place.back_up(other.start().start().start().start(), keep=1)
        assert (is_diverged, place.choose()) == (False, (None, {first, second}))
    manifests = place.manifests()
    warning = review(manifests[second], list(manifests.values()), "", lambda each: str(each.at), Path(), str)
    assert warning.text.endswith(f"another copy has made {manifests[first].at}")
