"""Works out what is lost."""
