package core

// Wants describes the pooled connection that a session prefers. The zero value accepts any connection.
type Wants struct{ settings, path string }

// Fit indicates how well a pooled connection suits a session.
type Fit uint8

const (
	FitNone Fit = iota // the session cannot use the connection
	FitSome            // the connection is usable after its settings are changed
	FitBest            // the connection already has the session's settings
)

// Wants returns the session's current preferences for a pooled connection.
func (c *Core) Wants() Wants {
	w := Wants{settings: c.settings.key}
	if c.env.Sharing().TypesByPath {
		if w.path = c.settings.pathKey(); c.router.needsUncompiled() {
			w.path = noPath
		}
	}
	return w
}

// Fit returns how well a connection with the given state suits the session. It does not modify state.
func (w Wants) Fit(state *ConnState) Fit {
	switch {
	case state == nil:
		return FitSome
	case w.path != "" && state.path != "" && state.path != w.path:
		return FitNone
	case state.settings != w.settings:
		return FitSome
	}
	return FitBest
}

// Suits reports whether the session can use a connection with the given state.
func (c *Core) Suits(state *ConnState) bool {
	return c.Wants().Fit(state) != FitNone
}
