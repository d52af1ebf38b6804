"""
The SFTP server. It translates requests to the operations of :mod:`callfs.fs.handles`.

Conch provides most key exchanges, the ciphers and the channel messages. Its sign-in and SFTP servers are not used:
they handle pipelined requests concurrently, and buffer without limit.

- ``server``: the dependencies and the limits that all connections share
- ``transport``: one SSH connection: its key exchanges, bounds and shutdown
- ``algorithms``: the offered algorithms, and the refusal of a client that has none of them
- ``diffie_hellman``: the key exchanges over finite fields
- ``host_keys``: the server's own keys
- ``sign_in``: authentication with a public key or an API key
- ``channels``: sessions and their flow control; refuses everything but SFTP
- ``session_memory``: a session's window, and its share of the memory for transfers
- ``requests``: the SFTP requests of one session
- ``packets``: their encoding
- ``access_log``: their log events and metrics
"""

import warnings

# Conch refers to these deprecated algorithms even though they are never offered.
warnings.filterwarnings("ignore", "DSA is deprecated|TripleDES has been moved", module=r"twisted\.conch\.")
# Many devices have no other key exchange.
warnings.filterwarnings("ignore", "Diffie-Hellman over finite fields", module=r"callfs\.sftp\.")
