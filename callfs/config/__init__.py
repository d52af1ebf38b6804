"""
Loads the configuration from a file and the environment into one frozen, validated value.

Unlike pydantic-settings or msgspec's validation, the loader reports all problems at once with their source
locations, suggests keys, reads secrets from files and keeps them out of all output.

===================  ==========================================================================
``schema.py``        Defines every key with its type and default
``loader.py``        Loads the configuration from defaults, a file and the environment
``files.py``         Finds and reads the configuration file
``parsers.py``       Parses YAML and JSON strictly
``environment.py``   Reads settings from environment variables
``sources.py``       Raw values, their source locations, and the problems found in them
``merge.py``         Merges the raw values into a configuration
``unknown_keys.py``  Reports an unknown key and suggests the closest known one
``types.py``         The base class of value types, and the optional, list and map types
``scalars.py``       Scalar value types: numbers, durations, text, paths, addresses
``addresses.py``     Parses addresses and URLs
``secret.py``        Keeps secrets out of all output
``printed_secrets``  The secrets of the printed example, which everybody knows
``node_token.py``    Derives a token for one node from the internal secret
``rules.py``         Cross-key validation, and warnings about options that have no effect
``budget.py``        Divides a node's memory among its processes and their work
``references.py``    Lists the files that a configuration refers to
``reload.py``        Determines which changed keys a running daemon can apply
``display.py``       Renders the effective configuration as YAML
``edit.py``          Edits a configuration file
===================  ==========================================================================
"""
