"""
Webhooks, which post the change feed to other services at least once and in order.

One node delivers all webhooks, under a lease that exists only while there are webhooks; see
:mod:`callfs.jobs.webhooks`.

=================  ===========================================================================
``records.py``     The stored records: webhooks, their progress, and the delivery lease
``registry.py``    Adds, lists, tests, enables and removes webhooks
``signing.py``     Derives secrets and signs messages according to Standard Webhooks
``sender.py``      Sends one message
``addresses.py``   Keeps requests away from private addresses
=================  ===========================================================================
"""
