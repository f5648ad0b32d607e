"""The encrypted spool, which makes server memory independent of model size (``spec.server.spool``).

Start with `receiving`.

Without it, the server holds the model, a sum of 8 bytes for each weight, and two updates in memory. With it:

- Each upload goes to an anonymous file, encrypted with its own key (`encrypted_file`).
- It is decoded and checked block by block (`receiving`).
- When the round closes, each block of the next model is computed from that block of every accepted update
  (`umbel.aggregation.spooled_sum`). Then the keys are dropped.
- The model and the strategy's state are mapped files (`folder`), whose pages the kernel can evict.

A sum is never written or mapped: after the first update, it would be one silo's update in plain text.
"""
