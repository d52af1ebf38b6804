"""
The web UI: JavaScript modules and styles in ``static/``, served without a build step.

The web UI is a client of the documented API. It takes a cursor of the change feed, lists the directory, and lists
it again after each relevant change. For a long listing, it keeps only the cursor of each page and a few pages.

============  ===================================================================================
``app.js``    The menu and the choice of page
``common/``   The API client, navigation, dialogs, menus, form fields and tables
``files/``    The file manager: listings, the viewer, the editor, the details panel and the trash
``uploads/``  The upload queue and its panel
``sharing/``  Grants and links
``account/``  Signing in, passwords, keys and devices
``admin/``    The admin console
``vendor/``   Preact, htm, Marked and DOMPurify, copied by ``etc/dev/vendor-web-ui``
============  ===================================================================================

``assets.py`` reads these files and gives them versioned URLs. ``resource.py`` serves them and sets the
session cookie.

Visitors who open a link get a separate small page. ``link_page.py`` renders it, and ``link/`` holds its assets.
"""
