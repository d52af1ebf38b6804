"""
Keys and formats of encryption at rest. ``docs/reference/formats.rst`` specifies the formats.

The first character of a blob ID is the number of the key that encrypts the blob, and ``0`` means plaintext. Content
is never inspected to decide this. A key is used only after its fingerprint has been compared with a recorded one,
so a message that fails to decrypt is damaged, and a wrong key is never mistaken for damage.

- ``keys``: a key, and the keyring that confirms keys
- ``key_file``: reads and extends the key file
- ``messages``: encrypts and decrypts Cobblestone-256 messages, whole or in ranges
- ``files``: blocking readers and writers of encrypted files, for commands
- ``inline``: the stored form of inline content
"""
