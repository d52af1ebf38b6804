"""
Thumbnails of images and PDFs. The callers check permissions.

Pillow and PDFium run in separate processes that have memory and CPU limits and cannot access files. A job that
waits for its content does not hold a decoder.

- ``service``: the interface for request handlers, in every process of a node
- ``generator``: the node's queue of thumbnails to generate, in the main process
- ``cache``: the cache of thumbnails and of permanent failures
- ``outdated``: finds the cached thumbnails whose files are gone
- ``recent``: the thumbnails that each process keeps in memory
- ``decoder``: starts and controls a decoder process
- ``decoder_main``: the program of that process
- ``pdf_page``, ``pdf_fonts``: its support for PDFs. Only these three modules import the decoding libraries.
- ``sandbox``: the system call filter of that process
- ``types``: sizes, limits and results
"""
