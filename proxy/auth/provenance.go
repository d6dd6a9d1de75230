package auth

import "sync/atomic"

// Sighting records where a server confirmed the OIDs of an Account, and which names they had there. It is immutable.
type Sighting struct {
	Names    AccountName
	SystemID uint64 // 0 if unknown
	Timeline uint32
	LSN      uint64 // a WAL position after the creation of the role and the database
	Primary  string // address of the server, or "" if it was a standby
	Started  uint64 // start time of the server in microseconds since 1970
}

// Provenance holds the latest Sighting of an Account. An OID can mean another object in a restored copy, or on a
// timeline that has lost the object's creation. A Provenance is safe for concurrent use, and may be nil.
type Provenance struct{ last atomic.Pointer[Sighting] }

// Last returns the latest sighting, or the zero value if there is none.
func (p *Provenance) Last() Sighting {
	if p == nil || p.last.Load() == nil {
		return Sighting{}
	}
	return *p.last.Load()
}

// Note records a sighting of the same role and database.
func (p *Provenance) Note(s Sighting) {
	if p != nil {
		p.last.Store(&s)
	}
}
