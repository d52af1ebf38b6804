"""Who the users in a configuration are, after any sequence of changes on any nodes."""

from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st

from callfs.fs.accounts.recognition import NUMBERED_PREFIX, Memory, numbered_names, recognize


class Store:
    """The records of a cluster. A key is one letter. ``traces`` has the numbers of the users who own files."""

    def __init__(self, traces=""):
        self.traces = {NUMBERED_PREFIX + number for number in traces}
        self.records, self.nodes, self.stopped = {}, set(), set()

    def load(self, listed="", node="1", **named):
        self.nodes.add(node)
        unused = (name for name in numbered_names(self.records) if name not in self.traces)
        memory = Memory(
            records=self.records,
            node=node,
            registered=self.nodes,
            active=self.nodes - self.stopped,
            unused_names=list(islice(unused, len(listed))),
        )
        found = recognize(memory, {"admin": "*", **named}, listed, lambda salt, key: salt + key.encode(), b"salt")
        self.records = self.records | dict(found.records)
        return found

    def numbers(self, listed, node="1"):
        return "".join(name.removeprefix(NUMBERED_PREFIX) for name in self.load(listed, node).owners)


@pytest.mark.parametrize(
    ("lists", "numbers"),
    [
        ("ABC", "012"),
        ("ABC BC", "12"),
        ("ABC CAB", "201"),
        ("ABC AXC", "012"),
        ("AB XY", "01"),
        ("A XY", "01"),
        ("AB AXB", "021"),
        ("AB BX", "12"),
        ("AB B XB", "21"),
        ("AB A AX", "02"),
        ("AB X", "2"),
        ("ABC XC", "32"),
        ("ABC BX", "12"),
        ("ABC ACX", "023"),
        ("AB B XB AXB", "021"),
        ("AB XB AB", "01"),
        ("AB XB BAX", "100"),
        ("AB - X", "2"),
        ("AB - BA", "10"),
    ],
)
def test_the_users_of_unnamed_keys(lists, numbers):
    store = Store()
    assert [store.numbers(each.strip("-")) for each in lists.split()][-1] == numbers


@given(st.lists(st.tuples(st.sampled_from("123"), st.lists(st.sampled_from("ABCDEFG"), unique=True)), max_size=12))
def test_a_key_never_changes_its_user_or_takes_that_of_a_present_key(loads):
    store, users = Store(), {}
    for node, listed in loads:
        owners = store.load(listed, node).owners
        for key, owner in zip(listed, owners, strict=True):
            assert key in users or owners.count(owner) == 1
            assert users.setdefault(key, owner) == owner


def test_a_node_that_missed_a_removal_does_not_hand_over_the_leaver():
    store = Store()
    for node, listed in (("1", "AB"), ("2", "AB"), ("1", "A")):
        store.load(listed, node)
    assert store.numbers("AX", "2") == "02"


def test_an_outdated_node_does_not_make_the_leaver_replaceable():
    store = Store()
    for node, listed in (("1", "AB"), ("2", "AB"), ("1", "A"), ("2", "AB")):
        store.load(listed, node)
    assert store.numbers("AX", "1") == "02"


def test_the_first_start_of_each_node_records_its_order():
    store = Store(traces="012")
    store.nodes = {"1", "2", "3"}
    lists = {"1": "", "2": "A", "3": "ABC"}
    assert [store.numbers(listed, node) for node, listed in lists.items()] == ["", "0", "012"]


@pytest.mark.parametrize("node", ["1", "new"])
@pytest.mark.parametrize(("first", "later", "numbers"), [("", "X", "2"), ("A", "AX", "02")])
def test_a_later_key_is_not_a_user_who_left_before_the_first_start(node, first, later, numbers):
    store = Store(traces="01")
    store.load(first)
    assert store.numbers(later, node) == numbers


def test_a_node_that_registers_again_has_no_second_first_start():
    store = Store(traces="01")
    store.nodes = {"1", "2"}
    for node in "12":
        store.load("A", node)
    store.nodes.remove("2")
    store.load("A", "1")
    assert store.numbers("AX", "2") == "02"


def test_an_unchanged_configuration_writes_nothing():
    store = Store()
    loads = [{"listed": "AB", "node": "1", "ann": "a"}, {"listed": "AB", "node": "2", "ann": "a"}]
    for each in loads:
        store.load(**each)
    assert [store.load(**each).records for each in loads] == [{}, {}]


@pytest.mark.parametrize(
    ("keys", "is_successor"),
    [("a b", False), ("a - a", False), ("a - ba", False), ("a - a b", False), ("a - b", True)],
)
def test_a_name_that_returns(keys, is_successor):
    store = Store()
    results = [store.load(**({} if each == "-" else {"ann": each})) for each in keys.split()]
    assert [name for each in results for name in each.successors] == ["ann"] * is_successor


def test_a_user_whom_another_node_has_is_not_gone():
    store = Store()
    store.load(node="1", ann="a")
    assert store.load(node="2").gone == []
    assert store.load(node="2", ann="b").successors == []
    assert [store.load(node=node).gone for node in "12"] == [[], ["ann"]]
    assert store.load(node="2", ann="c").successors == ["ann"]


@pytest.mark.parametrize("was_absent", [False, True])
def test_nodes_that_are_replaced_at_each_start(was_absent):
    store = Store()
    store.load(node="1", ann="a")
    store.load(node="2", **({} if was_absent else {"ann": "a"}))
    store.stopped = {"1", "2"}
    assert store.load(node="3", ann="b").successors == ["ann"] * was_absent
