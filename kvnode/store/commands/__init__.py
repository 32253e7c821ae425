"""The handlers of the data commands, by Redis group. store/command_table.py collects their declarations."""
