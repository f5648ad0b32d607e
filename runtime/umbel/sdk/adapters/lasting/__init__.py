"""What a plain script keeps from epoch to epoch outside its model, and how it lasts from round to round in a silo."""
