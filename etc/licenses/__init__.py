"""The license notices and the sources of the libraries in the binary releases."""
