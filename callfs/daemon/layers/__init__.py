"""
The steps in which :func:`callfs.daemon.node.build` builds a node, one for each layer of the architecture.

A step takes the results of earlier steps, and returns the components that later ones or the running node need.

=================  ==========================================================================
``runtime.py``     Metrics, thread pools and the memory for transfers
``adapters.py``    The metadata store, the backends, the locks and the clients for other nodes
``read_cache.py``  The cache of the bucket's content
``storage.py``     The context in which content is placed and verified
``files.py``       The file system
``jobs.py``        The background jobs
``auth.py``        The verification of credentials
``protocols.py``   The front ends and their listeners
``resources.py``   The routes that those serve
=================  ==========================================================================
"""
