package proxy

import (
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

// Damage is an error with which a server has reported damaged data to a session.
type Damage struct {
	Standby string // name of the server; empty for the primary
	Message string // SQLSTATE and message
}

// damageQueue is the capacity of the channel of Upstream.Damage.
const damageQueue = 16

// Damage returns the channel on which the sessions report damaged data. They drop a report if it is full.
func (u *Upstream) Damage() <-chan Damage { return u.damage }

// StandbyDamaged implements core.Env.
func (e *sessionEnv) StandbyDamaged(backend, message string) {
	select {
	case e.session.upstream.damage <- Damage{Standby: backend, Message: cleantext.Message(message)}:
	default:
	}
}

// PrimaryDamaged implements core.Env.
func (e *sessionEnv) PrimaryDamaged(message string) { e.StandbyDamaged("", message) }
