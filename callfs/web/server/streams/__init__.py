"""
Request handling on a multiplexed connection, shared by HTTP/2 and HTTP/3.

==============  ==================================================================
``stream.py``   One request and its response, with flow control in both directions
``framed.py``   Stubs for the features that a multiplexed stream cannot support
``request.py``  Building a request head from header fields
``reset.py``    The reasons for resetting a stream
``flood.py``    Detection of reset and control-frame floods
==============  ==================================================================
"""
