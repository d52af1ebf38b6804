"""
Replays a program's trace on a document, and checks the sentences of the sharing guide after every request.

1. A new file gets the readers of its directory.
2. Anything private stays private until it is shared.
3. Readers change only when somebody grants, revokes, links, changes privacy, or moves or copies elsewhere.
4. Saving or uploading over a file keeps its readers, owner, links and versions.
5. Only a manager can destroy other people's files.
"""

from contextlib import closing
from dataclasses import replace
from posixpath import basename, dirname, normpath

from tests.model.workday.office import ADMIN, KEEP_ALL
from tests.model.workday.player import SCRATCH, Player
from tests.programs.catalog import DOCUMENT, Effect
from tests.support.http import quoted


def is_closed(mode):
    return not int(mode, 8) & 0o004


def sets_mode(request):
    return request.verb in ("setstat", "fsetstat") and "mode" in request.options


class Replay:
    """
    One run of a program on a document.

    :param colleague: another user, who must not read a private document.
    :param contents: the document's ``old`` and ``new`` content.
    :param keeps: what the history keeps, as in the oracle.
    :param follows_modes: whether a closed mode makes a new file private, as where anyone can read.
    :ivar is_private: whether the document, its directory and its siblings should be private, by path.
    :ivar entries: the directory and its entries after the last request, by path.
    """

    def __init__(self, office, path, user, colleague, contents, keeps=KEEP_ALL, follows_modes=False):
        self.office, self.path, self.directory = office, path, dirname(path)
        self.user, self.colleague = user, colleague
        self._contents, self._keeps, self._follows_modes = contents, keeps, follows_modes
        self._player = Player(office, user, contents)
        self.entries = self._before = self._list() | self._look_at_directory()
        self.is_private = {path: is_closed(entry["mode"]) for path, entry in self.entries.items()}
        self._was_private = self.is_private[path]
        self._colleague_could_read = self._colleague_reads(path)
        order = {"path": path, "expiry_seconds": 86_400, "max_uses": 0}
        self._token = office.http(user, "POST", "/v1/links/generate", order).json()["token"]

    def play(self, requests, names, before_each=lambda request: None):
        """
        Send the requests.

        :param names: the replacements for names in the trace. By default, only the document's name is replaced.
        """
        with closing(self._player):
            for request in requests:
                before_each(request)
                if request.verb == "wait":
                    self.office.skip(int(request.options["seconds"]))
                    continue
                actual = (names.get(name, name.replace(DOCUMENT, basename(self.path))) for name in request.paths)
                self._send(replace(request, paths=tuple(normpath(f"{self.directory}/{name}") for name in actual)))

    @property
    def is_vacant(self):
        """Whether the document's name is neither in use nor being written."""
        return self.path not in self.entries and self.path not in self._player.open_paths.values()

    @property
    def leftovers(self):
        """The paths of the files that the program has added."""
        return sorted(self.entries.keys() - self._before.keys())

    def linked_content(self):
        """Return what the link to the document serves, or ``None``."""
        answer = self.office.get(None, f"/download/{self._token}")
        return answer.body if answer.status == 200 else None

    def _send(self, request):
        answer = self._player.send(request)
        self.office.events.append(f"{self.user}: {request} -> {answer.status}")
        is_done = answer.status < 300
        assert is_done == ("result" not in request.options), f"the program gets another answer: {answer.body}"
        previous, self.entries = self.entries, self._list()
        if self.directory in request.paths:
            self.entries |= self._look_at_directory()
        else:
            self.entries[self.directory] = previous[self.directory]
        self._check_privacy()
        if self.entries != previous:
            self._check_access()

    def _list(self):
        return {
            item["path"]: item for item in self.office.items(ADMIN, f"/v1/directories{self.directory}?limit=200")
        }

    def _look_at_directory(self):
        answer = self.office.clients[ADMIN].head(self.directory)
        return {self.directory: {"mode": answer["x-callfs-mode"], "owner": answer["x-callfs-owner"], "size": None}}

    def _colleague_reads(self, path):
        return self.office.get(self.colleague, f"/v1/files{quoted(path)}").status == 200

    def _holders(self):
        """Return the paths of the live files with the old content."""
        return [path for path, entry in self.entries.items() if entry["size"] == len(self._contents["old"])]

    def _check_privacy(self):
        for path, entry in self.entries.items():
            is_private = is_closed(entry["mode"])
            if self.is_private.get(path):
                assert is_private, f"sentence 2: {path} is no longer private"
            elif path in self.is_private:
                assert not is_private, f"sentence 3: {path} has become private"
            elif self._was_private:
                assert is_private or path not in self._holders(), f"sentence 2: {path} exposes the old content"
            elif not self._follows_modes:
                assert not is_private, f"sentence 1: {path} does not have the readers of its directory"

    def _check_access(self):
        if self.path in self.entries:
            can_read = self._colleague_reads(self.path)
            assert can_read == self._colleague_could_read, f"sentence 3: the access of {self.colleague} has changed"
        assert self.linked_content() != SCRATCH["other"], "sentence 3: the link serves another file"
        if self._keeps == KEEP_ALL and not self._holders():
            kept = self.office.items(ADMIN, f"/v1/history{self.directory}?recursive=true")
            assert len(self._contents["old"]) in [item["size"] for item in kept], (
                "sentence 5: the old content is gone"
            )

    def check_result(self, effect):
        """Check the content, the owner and the link. An ``effect`` of ``None`` means that only privacy passes."""
        old, new = self._contents["old"], self._contents["new"]
        assert self.office.get(self.user, f"/v1/files{self.path}").body == new, "rule 5: the document is not saved"
        linked, owner = self.linked_content(), self.entries[self.path]["owner"]
        if effect is Effect.ROTATE:
            assert linked == old, "sentence 3: the link does not follow the renamed file"
        elif effect is not Effect.SAVE:
            assert linked != new, "sentence 3: the link has passed to what may be another document"
        if "deleted" not in self._keeps:  # without a trash, a deletion is final
            return
        if effect is Effect.SAVE:
            assert linked == new, "sentence 4: the link does not serve the saved document"
        if effect in (Effect.SAVE, Effect.RECREATE):
            assert owner == self._before[self.path]["owner"], f"sentence 4: {owner} has become the owner"

    def keeps_versions(self, effect):
        """Return whether the document's history should continue in the new file."""
        return effect in (Effect.SAVE, Effect.RECREATE)
