"""
The backend that stores blobs in an S3 bucket.

A blob's key is ``<prefix>blobs/<2>/<id>``, where ``<2>`` is the last two characters of its ID.

=========================  ==================================================================
``backend.py``             The blob backend, which is the entry point of this package
``startup_gate.py``        Rejects all operations until the bucket's identity is verified
``bucket_identity.py``     Checks at startup that the bucket and the metadata store match
``shared_object.py``       Replaces the small objects that several nodes write
``labels.py``              Stores the path and writer of a file with its object
``quarantine.py``          Keeps orphaned blobs under other keys until they are deleted
``reader.py``              Reads open blobs
``upload.py``              Staged blobs, which split the written data into parts
``part_uploader.py``       Uploads parts concurrently
``part_collector.py``      Collects the content of an upload's next part
``part_memory.py``         Limits the memory of all parts, and takes it from slow senders
``spills.py``              Temporary objects that hold the content of slow senders
``parts.py``               Part sizes and the part buffer
``objects.py``             Requests for whole objects, and listings
``multipart_requests.py``  Multipart upload requests and server-side copies
``client.py``              Signs and retries requests
``signing.py``             Credentials and Signature V4
``request.py``             Value types for requests, responses and URLs
``transport.py``           Sends one request over HTTP
``xml.py``                 Parses and generates S3 XML
``errors.py``              Classifies error codes and provides advice for the operator
``settings.py``            The settings and the layout of object keys
=========================  ==================================================================
"""
