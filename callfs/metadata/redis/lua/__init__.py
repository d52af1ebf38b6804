"""The Lua scripts of the Redis store, assembled from the ``.lua`` files in this directory."""

from importlib.resources import files

from callfs.redis.pool import Script


def _script(*parts: str) -> Script:
    directory = files("callfs.metadata.redis.lua")
    texts = [(directory / f"{part}.lua").read_text("utf-8") for part in ("common", *parts)]
    # snapshots.lua replaces this variable.
    return Script("\n".join(("local redis = redis", *texts)))


OPEN = _script("open")
UPGRADE = _script("questions", "effects", "tree", "upgrade")
POINT = _script("point")
PAGES = _script("questions", "walk", "pages")
FACTS = _script("questions", "facts")
APPLY = _script("questions", "effects", "tree", "records", "importing", "snapshots", "apply")
OUTCOME = _script("outcome")
END_TURN = _script("turn")
VERIFY = _script("walk", "verify")
EXPORT = _script("walk", "snapshots", "export")
