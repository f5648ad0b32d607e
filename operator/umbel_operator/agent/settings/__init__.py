"""The site file, in which a silo's administrator says what may run, and on which data. Start with `site`."""
