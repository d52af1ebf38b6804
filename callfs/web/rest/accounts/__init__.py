"""The routes for users, groups and keys."""

SETTLED = "The response arrives once the change is in effect on all nodes, after about a second."
CHANGE_ERRORS = (400, 403, 404, 409, 413, 504, 507)
