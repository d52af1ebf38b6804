"""Access to the API: authentication, browser sessions, CORS and rate limits."""
