package session

// Wants is what a session prefers in a pooled connection. The zero value takes any.
type Wants struct{ settings, path string }

// Fit tells how well a pooled connection suits a session.
type Fit uint8

const (
	FitNone Fit = iota // it cannot be used
	FitSome            // it can, once it is given other settings
	FitBest            // it has the settings of the session
)

// Wants returns what the session prefers now.
func (c *Core) Wants() Wants {
	w := Wants{settings: c.settings.key}
	if c.env.Sharing().TypesByPath {
		if w.path = c.settings.pathKey(); c.router.needsUncompiled() {
			w.path = noPath
		}
	}
	return w
}

// Fit tells how well a connection with that state suits. It only reads state.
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

// Suits reports that the session can use a connection with that state.
func (c *Core) Suits(state *ConnState) bool {
	return c.Wants().Fit(state) != FitNone
}
