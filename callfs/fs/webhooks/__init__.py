"""
Webhooks, which post the change feed to other services at least once and in order.

One node delivers all webhooks, under a lease that exists only while there are webhooks.

=================  ===========================================================================
``records.py``     The stored records: webhooks, their progress, and the delivery lease
``registry.py``    Adds, lists, tests, enables and removes webhooks
``dispatcher.py``  Holds the lease, and runs one delivery loop per webhook
``delivery.py``    The delivery loop of one webhook
``signing.py``     Derives secrets and signs messages according to Standard Webhooks
``sender.py``      Sends one message
``addresses.py``   Keeps requests away from private addresses
=================  ===========================================================================
"""
