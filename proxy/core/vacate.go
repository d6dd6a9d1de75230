package core

import "github.com/pgproxy/pgproxy/internal/postgres/pgwire"

// Vacater is an optional part of an Env. It closes the connections that would disturb a statement such as DROP DATABASE.
type Vacater interface {
	// Vacate is called before a statement whose verdict has Vacates runs on the primary. It must not retain its arguments.
	Vacate(sql []byte, parameters [][]byte)
	// Vacating reports whether the statement must still wait. The proxy calls Core.Client when that changes.
	Vacating() bool
}

// awaitsVacancy reports whether the queued messages must wait for the Vacater. base is the buffer of client input that
// starts with them.
func (in *input) awaitsVacancy(env Env, base []byte) bool {
	v, ok := env.(Vacater)
	if !ok {
		in.vacates = false
		return false
	}
	for i := range in.queued {
		m := &in.queued[i]
		if !m.vacates {
			continue
		}
		var parameters [][]byte
		if m.vacates = false; m.typ == pgwire.Bind {
			parameters = boundValues(m.bytes(base)[pgwire.HeaderLen:])
		}
		v.Vacate(m.sqlText(base), parameters)
	}
	in.vacates = v.Vacating()
	return in.vacates
}
