"""
What the users of one day can expect, in their terms. It imports nothing of the product.

Every content has its own size, so a size in a listing identifies it. The *areas* are the share and the homes. Only
areas have grants, and only entries below them are made private.
"""

from dataclasses import dataclass, field, replace
from posixpath import basename, dirname

READ, WRITE = 1, 2


def is_within(path, directory):
    return f"{path}/".startswith(f"{directory}/")


@dataclass(eq=False)
class Entry:
    """
    A file or directory, whatever its name. A deleted entry keeps its last place.

    :param name: the whole path for an area.
    :param is_tracked: false once the rules leave open which file its history belongs to.
    """

    parent: Entry | None
    name: str
    content: Content | None = None
    owner: str = ""
    is_private: bool = False
    is_deleted: bool = False
    is_destroyed: bool = False
    is_tracked: bool = True

    @property
    def chain(self):
        """The entries from its area down to itself."""
        return [self] if self.parent is None else [*self.parent.chain, self]

    @property
    def area(self):
        return self.chain[0]

    @property
    def path(self):
        return "/".join(each.name for each in self.chain)

    @property
    def is_live(self):
        return not any(each.is_deleted for each in self.chain)

    @property
    def private_to(self):
        """The owners of the private entries on its path. Only a user who is all of them passes."""
        return {each.owner for each in self.chain[1:] if each.is_private}


@dataclass
class Past:
    """
    The circumstances in which a content was overwritten or deleted.

    :param held: see :meth:`Oracle.held_now`.
    """

    path: str
    ancestors: tuple[Entry, ...]
    area: Entry
    owner: str
    readers: frozenset[str]
    private_to: frozenset[str]
    held: set[tuple[str, Entry, str]]


@dataclass(eq=False)
class Content:
    """
    The bytes of one write.

    :param payers: the users whose quota may be charged for it.
    :param is_promised: whether the history must have it while it is not in place.
    :param copies: the other files that briefly had these bytes, each with its own past.
    :param stays_at: the path of its file, if that was deleted or moved over another before a rollback restored an
        earlier version. That version is a new file, because the other can still be restored beside it.
    :param stays_with: that other file. It does not become private with the new one.
    :param prefix: the earlier content to which it was appended.
    :param follows: the content that ``writer`` replaced with it.
    :param undone_by: the user whose rollback has replaced it.
    :param seen_by: the users who could read it while it was in place.
    :param gives_way: whether an application has both written and removed it, so that a shortage may purge it.
    """

    size: int
    file: Entry
    payers: set[str]
    pasts: list[Past] = field(default_factory=list)
    is_promised: bool = False
    stays_at: str | None = None
    stays_with: Entry | None = None
    copies: list[Content] = field(default_factory=list)
    prefix: bytes = b""
    writer: str | None = None
    follows: Content | None = None
    undone_by: str | None = None
    seen_by: set[str] = field(default_factory=set)
    is_from_application: bool = False
    gives_way: bool = False

    @property
    def data(self):
        return (self.prefix + b"content %d" % self.size).ljust(self.size)

    @property
    def is_live(self):
        return self.file.content is self and self.file.is_live


@dataclass
class Moment:
    """
    The tree at a time to which users can roll back.

    :param events: what has happened since: ``rename``, or ``obstacle`` for whatever may rightly fail a rollback.
    """

    time: str
    entries: dict[Entry, tuple[str, Content | None, frozenset[str]]]
    events: set[str] = field(default_factory=set)


class Oracle:
    def __init__(self, users):
        self.users = users
        self.entries = []
        self.contents = {}
        self.moments = []
        self.team = set()
        self.grants = {}
        """The level of each user, or of ``team``, by area."""
        self._held = []
        self.keeps = {}
        """What each area keeps: ``deleted``, ``overwritten``, both or neither."""
        self.known_names = {user: set() for user in users}

    # The tree

    @property
    def tree(self):
        return {entry.path: entry for entry in self.entries if entry.is_live}

    def add_area(self, path, grants, keeps):
        area = Entry(None, path)
        self.entries.append(area)
        self.grants[area], self.keeps[area] = grants, keeps
        return area

    def add(self, parent, name):
        self.entries.append(Entry(parent, name))
        return self.entries[-1]

    def below(self, directory):
        """Return a live entry and all live entries in it."""
        return [entry for entry in self.entries if entry.is_live and directory in entry.chain]

    def next_content(self, base_size=100):
        """Return the content that the next write will have."""
        return Content(base_size + len(self.contents), None, set())

    def write(self, file, user, base_size=100):
        """Give a file new content, and return it."""
        content = Content(self.next_content(base_size).size, file, {user}, writer=user, follows=file.content)
        self.contents[content.size] = content
        self.replace(file, content)
        return content

    def append(self, file, user):
        """Make a file longer, and return the added bytes."""
        old = file.content
        content = self.write(file, user, base_size=(old.size // 1000 + 1) * 1000 + 100)
        content.prefix = old.data
        return content.data[old.size :]

    def replace(self, file, content):
        if file.content is not None:
            self.retire(file, "overwritten" in self.keeps[file.area])
        file.content = content

    def delete(self, entry, permanently=False):
        for each in self.below(entry):
            if each.content is not None:
                self.retire(each, "deleted" in self.keeps[entry.area] and not permanently)
            each.is_destroyed = permanently or "deleted" not in self.keeps[entry.area]
        if entry.is_destroyed:
            self.note("obstacle")
        entry.is_deleted = True

    def retire(self, file, is_kept):
        past = Past(
            file.path,
            tuple(file.chain[:-1]),
            file.area,
            file.owner,
            self.readers(file),
            frozenset(file.private_to),
            self.held_now(),
        )
        file.content.pasts.append(past)
        file.content.is_promised, file.content.gives_way = is_kept, False
        if not is_kept:
            self.note("obstacle")

    def credit_application(self, written=None, removed=None):
        """Record that the last change came through S3 or with a token."""
        if written is not None:
            written.is_from_application = True
        if removed is not None:
            removed.gives_way = removed.is_from_application

    def withdraw(self, file):
        """Make a deleted file private. Its versions stay so, even if it is restored and shared again."""
        file.is_private = True
        for content in self.contents.values():
            if content.file is file:
                content.pasts[-1].readers = content.pasts[-1].private_to = frozenset({file.owner})

    def move(self, entry, parent, name):
        self.note("rename" if parent.area is entry.area else "obstacle")
        entry.parent, entry.name = parent, name

    def adopt(self, area, sizes, then):
        """
        Take over the tree that a rollback has left.

        :param sizes: the size of each path below the area, or ``None`` for a directory.
        :param then: the directories that the rollback may have brought back, by path.
        """
        before = {entry.path: entry for entry in self.below(area)}
        replaced = [
            each.content for each in before.values() if each.content and each.content.size not in sizes.values()
        ]
        for content in replaced:
            self.retire(content.file, is_kept=True)
        directories = {path for path, entry in before.items() if entry.content is None} - {area.path}
        is_reshaped = directories != {path for path, size in sizes.items() if size is None}
        placed = {area.path: area}
        for path, size in sorted(sizes.items()):
            if size is not None:
                entry = self.contents[size].file
                is_displaced = entry.path != path and entry.path in sizes
                if (not entry.is_live or is_displaced) and entry.content is not self.contents[size]:
                    for other in self.contents.values():
                        if other.file is entry:
                            other.stays_at = other.stays_at or entry.path
                            other.stays_with = other.stays_with or replace(entry)
            else:
                entry = before[path] if path in directories else then.get(path)
            if entry is None or entry in placed.values() or (entry.is_live and entry.area is not area):
                if entry is not None:
                    entry.is_tracked = False
                entry = self.add(area, "")
                entry.is_tracked = False
            if size is not None:
                entry.content, self.contents[size].file = self.contents[size], entry
            placed[path] = entry
        for entry in self.entries:
            if entry.area is area and entry not in placed.values():
                entry.is_tracked &= not is_reshaped and entry not in before.values()
                entry.is_deleted = True
        for path, entry in placed.items():
            if entry is not area:
                entry.parent, entry.name, entry.is_deleted = placed[dirname(path)], basename(path), False
        for content in replaced:  # renames are undone before contents are replaced
            content.pasts[-1].path = content.file.path

    # Access

    def level(self, user, area):
        grants = self.grants[area]
        return max(grants.get(user, 0), grants.get("team", 0) if user in self.team else 0)

    def held_now(self):
        """Return each user with the area and subject of each of their grants. A revoked grant leaves the set."""
        held = {
            (user, area, subject)
            for area, grants in self.grants.items()
            for subject in grants
            for user in (self.team if subject == "team" else [subject])
        }
        self._held.append(held)
        return held

    def level_since(self, user, area, held):
        """Return a user's level by the grants that they have had ever since :meth:`held_now` returned a set."""
        return max((level for each, level in self.grants[area].items() if (user, area, each) in held), default=0)

    def revoke(self, area, user):
        del self.grants[area][user]
        for held in self._held:
            held.discard((user, area, user))

    def leave_team(self, user):
        self.team.remove(user)
        for held in self._held:
            held -= {(user, area, "team") for area in self.grants}

    def readers(self, entry, level=READ):
        """Return the users who can read an entry, or could if it were in place."""
        area, private_to = entry.area, entry.private_to
        return frozenset(user for user in self.users if self.level(user, area) >= level and private_to <= {user})

    def writers(self, entry):
        return self.readers(entry, WRITE)

    def may_read_old(self, user, content):
        """Return whether rule 3 lets a user read a content in the history."""
        if any(self.may_read_old(user, copy) for copy in content.copies):
            return True
        file = content.file
        reads_other = content.stays_with is not None and user in self.readers(content.stays_with)
        for past in content.pasts:
            could_read = past.private_to <= {user} and self.level_since(user, past.area, past.held)
            if could_read and (reads_other or self._may_read_file(user, file) or not self.is_tracked(file)):
                return True
        return self._may_be_stranded(user, content)

    def _may_be_stranded(self, user, content):
        """An owner can copy a deleted file out of a colleague's directory, if they could ever read that content."""
        is_own = any(past.owner == user and self._has_written_since(user, past) for past in content.pasts)
        return is_own and not content.file.is_live and user in content.seen_by

    def _has_written_since(self, user, past):
        return self.level_since(user, past.area, past.held) >= WRITE

    def _may_read_file(self, user, file):
        """A file that is gone for good stays as private as it was in the end."""
        is_gone = not file.is_live and file.is_destroyed
        return user in self.readers(file) or (is_gone and file.content.pasts[-1].private_to <= {user})

    def must_find_old(self, user, content):
        """Return whether a user must find a content in the history, at the present path of its file."""
        file, past = content.file, content.pasts[-1]
        is_placed = self.is_tracked(file) and file.parent.is_live and not file.is_destroyed
        # Its former ancestors still count, so that a move reveals no history.
        passes = all(each.owner == user or not each.is_private for each in past.ancestors[1:])
        is_placed &= content.stays_at is None or content.stays_at == file.path == past.path
        passes &= self._has_written_since(user, past)
        return is_placed and passes and past.area is file.area and user in past.readers & self.writers(file)

    def is_tracked(self, entry):
        return all(each.is_tracked for each in entry.chain)

    def promised(self):
        return [content for content in self.contents.values() if content.is_promised and not content.is_live]

    def accept_purge(self, kept_sizes):
        """Drop the promises for the missing contents that give way. A shortage must spare all others."""
        for content in self.promised():
            if content.gives_way and (content.size not in kept_sizes or content.copies):
                content.is_promised = False
                content.file.is_destroyed |= content.file.is_deleted and content.file.content is content
                self.note("obstacle")

    def accept_thinning(self, kept_sizes):
        """Drop the promises for missing contents whose writer also wrote the previous and the next one."""
        for content, next_writer in [
            *((each.follows, each.writer) for each in self.contents.values()),
            *((each, each.undone_by) for each in self.contents.values() if each.undone_by),
        ]:
            if not (content and content.follows and next_writer == content.writer == content.follows.writer):
                continue
            if content.is_promised and not content.is_live and (content.size not in kept_sizes or content.copies):
                content.is_promised = False
                self.note("obstacle")

    def learn_names(self):
        """Record the names that each user can see now. With ``write``, they include those in the trash."""
        for entry in self.entries:
            if entry.parent is not None and not (entry.is_destroyed and entry.content and not entry.is_live):
                for user in self.readers(entry.parent, READ if entry.is_live else WRITE):
                    self.known_names[user].add(entry.name)
            if entry.content is not None and entry.is_live:
                entry.content.seen_by |= self.readers(entry)

    # Time

    def remember(self, time):
        entries = {entry: (path, entry.content, self.readers(entry)) for path, entry in self.tree.items()}
        self.moments.append(Moment(time, entries))

    def note(self, event):
        for moment in self.moments:
            moment.events.add(event)
