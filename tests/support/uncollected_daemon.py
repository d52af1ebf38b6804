"""A daemon whose garbage collector never runs, so that only what is freed at once is freed."""

import gc
import runpy

if __name__ == "__main__":
    gc.disable()
    gc.enable = gc.collect = lambda *_: 0
    runpy.run_module("callfs", run_name="__main__")
