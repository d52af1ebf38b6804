"""The Lua scripts of the Redis store, assembled from the ``.lua`` files in this directory."""

from importlib.resources import files

from callfs.redis.pool import Script


def assemble(*parts: str, ending: str = "") -> Script:
    """Return the script that consists of the common code, the named files, and further code."""
    directory = files("callfs.metadata.redis.lua")
    texts = [(directory / f"{part}.lua").read_text("utf-8") for part in ("common", *parts)]
    # snapshots.lua replaces this variable.
    return Script("\n".join(("local redis = redis", *texts, ending)))


OPEN = assemble("open")
POINT = assemble("point")
PAGES = assemble("questions", "walk", "pages")
FACTS = assemble("questions", "facts")
APPLY = assemble("questions", "effects", "tree", "records", "importing", "snapshots", "apply")
OUTCOME = assemble("outcome")
END_TURN = assemble("turn")
VERIFY = assemble("walk", "verify")
EXPORT = assemble("walk", "snapshots", "export")
