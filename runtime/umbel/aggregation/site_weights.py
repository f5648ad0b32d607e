"""The protocol's features for a weight that a silo's administrator sets, in place of its number of examples.

The client sends it with its first Declare. A server that ignored it would silently give another model. So Welcome says
what the server does with such a weight, and a client that has one joins only if Welcome lists one of these features.
"""

SITE_WEIGHTS = "site-weights"  # the server uses a declared weight
FIXED_WEIGHTS = "fixed-weights"  # the job sets all weights, and takes precedence
