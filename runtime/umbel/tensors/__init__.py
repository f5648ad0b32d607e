"""Models and updates as bytes: their layout, their codecs, and the difference of two models. Start with `layout`."""
