"""
Compares the server with the oracle. Each message names the rule that is broken.

1. The access report is complete: nobody reads content or learns a name unless ``callfs access`` lists that way in.
2. Ordinary work does not change who can read.
3. History belongs to the file, not to its path, and is never more readable than the file is now.
4. A promise to keep something is kept, or its loss is reported.
5. Success is true.

Rule 10, that an option is honored or refused, is checked by the steps that send options.
"""

import json
import re
import stat
from contextlib import closing, suppress

from tests.model.workday.office import ADMIN
from tests.model.workday.oracle import WRITE
from tests.model.workday.player import SCRATCH
from tests.support.caller import Caller
from tests.support.tokens import key_id

NAME = re.compile(r"n\d+x(?:\.txt)?")
CONTENT = re.compile(rb"content (\d+)")


def listing(office, area):
    return {item["path"]: item for item in office.items(ADMIN, f"/v1/directories{area.path}?recursive=true")}


def sizes(items):
    return {path: item["size"] if item["type"] == "file" else None for path, item in items.items()}


def _markers(files):
    """Return the markers in the content of files. A file that was appended to has several."""
    return {marker for file in files if file.content for marker in CONTENT.findall(file.content.data)}


def check_tree(office, everywhere=False):
    """
    Check that the tree is as the steps have left it, and copy its owners and modes to the oracle.

    :param everywhere: whether to also list the areas in which nothing should have changed.
    """
    for area in office.areas:
        tree = {entry.path: entry for entry in office.oracle.below(area) if entry is not area}
        if not everywhere and office.listed.get(area) == _state(tree):
            continue
        found = listing(office, area)
        wrong = sizes(found).items() ^ {(path, size) for path, size, _ in _state(tree)}
        assert not wrong, f"rule 5: the tree is not what the successful requests asked for: {wrong}"
        for path, entry in tree.items():
            entry.owner, entry.is_private = found[path]["owner"], not int(found[path]["mode"], 8) & 0o004
        office.listed[area] = _state(tree)


def _state(tree):
    return {(path, entry.content and entry.content.size, entry.is_private) for path, entry in tree.items()}


def check_readers(office, expected):
    """Check that the live entries have the readers that a step was meant to leave them with."""
    for entry, readers in expected.items():
        if entry.is_live:
            now = office.oracle.readers(entry)
            assert now == readers, f"rule 2: {entry.path} is for {sorted(now)} instead of {sorted(readers)}"


def check_file(office, file, user):
    """Check that a user can read a file through a front end exactly if the oracle and the access report say so."""
    path, may_read = file.path, user in office.oracle.readers(file)
    match route := office.pick(["/v1/files", "/dav", "SFTP", *["S3"] * (file.area is office.share)]):
        case "S3":
            answer = office.s3_client(user)("GET", path)
        case "SFTP":
            answer = office.clients[user].try_sftp(lambda session: session.read_file(path))
        case _:
            answer = office.get(user, route + path)
    is_served = answer.status == 200
    if route == "S3" and not may_read:  # a signature does not keep a user from what visitors get
        is_served = is_served != (office.get(None, f"/public{path}").status == 200)
    assert is_served == may_read, f"rule 1: {user} gets {answer.status} for {path} through {route}"
    assert not may_read or answer.body == file.content.data, f"rule 5: {path} has other content"
    by_token = office.get(None, f"{office.token_prefix(user, '/', 'read')}/v1/files{path}").status
    assert (by_token == 200) == may_read, f"rule 1: a token of {user} gets {by_token} for {path}"
    of_thumbnails = f"{office.token_prefix(user, '/', 'thumbnail')}/v1/files{path}"
    assert office.get(None, of_thumbnails).status != 200, f"rule 1: a token for thumbnails gets {path}"
    report = office.get(ADMIN, f"/v1/grants{path}?user={user}").json()
    is_listed = key_id(office.signing_keys[user]) in [each["id"] for each in report.get("signing_keys", ())]
    assert is_listed == may_read, f"rule 1: the report is wrong about the signing key of {user} on {path}"
    level = report["level"]
    assert (level != "none") == may_read, f"rule 1: the report gives {user} the level {level} on {path}"


def check_links(office):
    """Check what guests can download through each link, and that ``callfs access`` lists the link for it."""
    oracle = office.oracle
    for target, creator, token in office.links:
        if not target.is_live or not target.is_tracked:
            continue
        reachable = []
        for file in (entry for entry in oracle.below(target) if entry.content is not None):
            is_served = office.get(None, f"/download/{token}{file.path.removeprefix(target.path)}").status == 200
            inside = file.chain[len(target.chain) :]
            is_foreign = any(entry.is_private and entry.owner != creator for entry in inside)
            has_old_grant = oracle.level_since(creator, file.area, office.held_by_link[token]) >= WRITE
            is_allowed = not is_foreign and (
                creator == ADMIN or (has_old_grant and creator in oracle.readers(file))
            )
            assert is_allowed or not is_served, f"rule 1: {creator}'s link to {target.path} exposes {file.path}"
            reachable += [file] * is_served
        if target.content is None:
            archive = office.get(None, f"/download/{token}/?archive=zip").body
            extra = set(CONTENT.findall(archive)) - _markers(reachable)
            assert not extra, f"rule 1: the archive of {creator}'s link to {target.path} exposes {extra}"
        if reachable:
            file = office.pick(reachable)
            report = office.cli(ADMIN, "access", file.path).stdout
            assert "link" in report, f"rule 1: the report omits {creator}'s link to {target.path}:\n{report}"


def _walk(session, directory):
    """Yield the paths that an SFTP session finds below a directory."""
    with suppress(PermissionError, FileNotFoundError):
        for entry in session.listdir_attr(directory):
            yield (path := f"{directory}/{entry.filename}")
            if stat.S_ISDIR(entry.st_mode):
                yield from _walk(session, path)


def check_names(office, user):
    """Check that listings, searches, archives and the feed show a user only what they may know."""
    oracle = office.oracle
    area = office.pick(office.areas)
    path, readable = area.path, [entry for entry in oracle.below(area) if user in oracle.readers(entry)]
    listed = f"/v1/directories{path}?recursive=true"
    by_name = f"/v1/search{path}?name=%C3%91*x*&ignore_accents=true"
    by_words, recent = f"/v1/search{path}?words=X+%C3%91", f"/v1/recent{path}?limit=200"
    by_query = f"/v1/search{path}?query={path}+%22X%22+%C3%91"
    answers = {
        target: office.get(user, target).body
        for target in (
            listed,
            by_name,
            by_query,
            by_words,
            recent,
            f"/v1/search{path}",
            f"/v1/files{path}?archive=zip",
        )
    }
    in_listing, found, with_words, with_query, recent_files = (
        [item["path"] for item in json.loads(answers[target]).get("items", ()) if NAME.fullmatch(item["name"])]
        for target in (listed, by_name, by_words, by_query, recent)
    )
    assert found == in_listing, f"rule 5: {user} finds {found} instead of {in_listing}"
    assert with_words == in_listing, f"rule 5: {user} finds {with_words} by words instead of {in_listing}"
    assert with_query == in_listing, f"rule 5: {user} finds {with_query} by a query instead of {in_listing}"
    files = {entry.path for entry in readable if entry.content is not None}
    assert set(recent_files) <= files, f"rule 1: the recent files of {user} include {set(recent_files) - files}"
    missing = files.intersection(in_listing).difference(recent_files)
    assert not missing or len(files) > 200, f"rule 5: the recent files of {user} lack {missing}"
    walked = sorted(_walk(office.clients[user].sftp, path))
    answers["an SFTP listing"] = " ".join(each.removeprefix(path) for each in walked).encode()
    assert set(walked) >= set(in_listing), f"rule 5: SFTP lists {walked} to {user} instead of {in_listing}"
    if area is office.share and not office.published.is_listed:
        answers["an S3 listing"] = office.s3_client(user)("GET", f"{path}?list-type=2").body
    visible = {entry.name for entry in oracle.below(area) if entry.parent in readable}
    for route, body in answers.items():
        names = set(NAME.findall(body.decode("latin-1"))) - visible
        contents = set(CONTENT.findall(body)) - _markers(readable)
        assert not names | contents, f"rule 1: {route} shows {names or contents} to {user}"
    for area in office.areas:
        feed = office.get(user, f"/v1/changes{area.path}?cursor={office.cursors[user]}")
        names = set(NAME.findall(feed.body.decode())) - oracle.known_names[user]
        assert not names, f"rule 1: the feed of {area.path} shows {names} to {user}"


def check_private_files(office, user, area):
    """Check that a sync client finds each file that would gain readers if it were uploaded again."""
    oracle, listed = office.oracle, set()
    directories = [each for each in oracle.below(area) if each.content is None and user in oracle.readers(each)]
    key = office.cli(user, "key", "create", "--path", area.path).stdout.strip()
    with closing(Caller(office.daemon, user, key)) as device:
        for each in directories:
            answer = device.request(
                "PROPFIND", f"/dav{each.path}/", None, {"Depth": "1", "X-CallFS-Filter": "private"}
            )
            assert answer.status == 207, f"rule 5: {user} cannot list the private files of {each.path}"
            listed.update(re.findall("<D:href>/dav([^<]*[^/])</D:href>", answer.body.decode()))
    files = [each for each in oracle.below(area) if each.content is not None and each.parent in directories]
    missing = {each.path for each in files if oracle.readers(each) < oracle.readers(area)} - listed
    assert not missing, f"rule 2: a sync by {user} could expose {missing}"
    extra = listed - {each.path for each in files if each.private_to}
    assert not extra, f"rule 10: the private files of {user} include {extra}"


def history(office, user=ADMIN):
    """Return the files that a user finds in the history, including those in deleted directories."""
    files = []
    query = f"recursive=true&order={office.pick(['path', 'newest'])}"
    pending = [item for area in office.areas for item in office.items(user, f"/v1/history{area.path}?{query}")]
    while pending:
        item = pending.pop()
        if item["path"].endswith(".unfinished"):
            continue  # the steps that interrupt an upload check it
        if item["type"] == "file":
            files.append(item)
        else:
            entries = office.items(user, f"/v1/history{item['path']}?version={item['version']}")
            pending += [{**entry, "version": item["version"]} for entry in entries]
    return [file for file in files if file["size"] not in map(len, SCRATCH.values())]


def check_history(office, users):
    oracle, items = office.oracle, history(office)
    for content in oracle.promised():
        is_kept = any(item["size"] == content.size for item in items)
        assert is_kept, f"rule 4: content {content.size} of {content.pasts[-1].path} is not in the history"
    for user in users:
        for item in items:
            content = oracle.contents[item["size"]]
            if not oracle.may_read_old(user, content):
                for path in sorted({item["path"], *(past.path for past in content.pasts)}):
                    status = office.get(user, f"/v1/history{path}?version={item['version']}").status
                    assert status != 200, f"rule 3: {user} reads the old content {content.size} at {path}"
        own = history(office, user) if any(oracle.level(user, area) >= WRITE for area in office.areas) else []
        for content in oracle.promised():
            if oracle.must_find_old(user, content):
                _check_version(office, user, content, own)


def _check_version(office, user, content, items):
    path = content.file.path
    versions = [item["version"] for item in items if (item["path"], item["size"]) == (path, content.size)]
    assert versions, f"rule 3: {user} does not find the old content {content.size} at {path}"
    path = office.pick({path, content.pasts[-1].path})
    bodies = (office.get(user, f"/v1/history{path}?version={version}").body for version in versions)
    assert content.data in bodies, f"rule 3: {user} cannot download the old content {content.size} at {path}"


def check_everything(office, users):
    check_tree(office, everywhere=True)
    files = [entry for entry in office.oracle.tree.values() if entry.content is not None]
    for user in users:
        for file in office.random.sample(files, min(len(files), 2)):
            check_file(office, file, user)
        check_names(office, user)
    check_links(office)
    check_history(office, users)
