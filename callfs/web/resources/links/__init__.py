"""Routes for share links: ``/v1/links`` manages them, and ``/download`` serves them."""
