"""Keep a session alive, and detect in time that something it holds is lost."""
