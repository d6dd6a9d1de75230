package core

import (
	"slices"
)

// Requests lists the actions that the session needs from the caller. Each field's comment names the method
// through which the caller reports the result, if there is one.
type Requests struct {
	// Released lists the connections that the session no longer uses. The slice is valid until the next call
	// into the core.
	Released []Detachment
	// Conn describes the server connection that the session is waiting for. The caller responds with Attach
	// or AttachFailed.
	Conn ConnRequest
	// Sample is true if the session is waiting for a new sample of the standbys' WAL positions. The caller
	// calls Client after each new sample, and StopWaiting if the wait times out.
	Sample bool
	// Shown asks the caller to check that every commit visible on a standby is also visible on the primary.
	// The caller responds with ShownChecked.
	Shown ShownQuestion
	// Ended, if not nil, identifies a server that terminated the primary connection with SQLSTATE 57P01
	// (admin_shutdown). The caller finds out whether the whole server is shutting down and responds with
	// ShutdownChecked. Until then the core sends nothing on the connection.
	Ended *ServerRun
	// Linger is true while the session keeps its connection in case the client queries currval or lastval
	// next. The caller must call StopLingering after LingerTime.
	Linger bool
	// Presumes is true while the session has a pin whose state it may have removed (pin_counts.go). The caller must call
	// StopPresuming within PresumeTime.
	Presumes bool
	// Listen gives the channels on which the shared LISTEN connection must listen for this session. It is nil
	// if there is no new request.
	Listen *Channels
}

// ConnRequest is a request for a server connection. [Core.Wants] gives further preferences.
type ConnRequest struct {
	Slot    Slot   // None if the session is not waiting for a connection
	Standby string // name of the standby, if Slot is Standby
	// Exact asks for the connection with the given ID, because it holds the sequence values (currval,
	// lastval) from the session's last write. If another session has used that connection since, so that its
	// use count no longer equals Uses, any connection is acceptable.
	Exact    bool
	ID, Uses uint64
}

// ServerRun identifies one run of a PostgreSQL server, from its start until it stops.
type ServerRun struct {
	Backend string
	Run     uint64 // ID that changes when the server restarts; 0 if unknown
}

// ShownQuestion asks whether every commit visible on Standby is also visible on the primary. Number
// identifies the request, and is 0 if there is none.
type ShownQuestion struct {
	Standby string
	Number  uint32
}

// Channels lists the LISTEN channels of a session.
type Channels struct {
	Names    []string
	Encoding string // the session's client_encoding
	Waits    bool   // the session is waiting for a call to ChannelsJoined
}

// Requests returns the actions that the session currently needs from the caller.
func (c *Core) Requests() Requests {
	r := Requests{Released: c.detached[:c.releasedCount], Linger: c.sequences.lingering(), Presumes: c.settings.presumes()}
	c.router.fillRequests(&r)
	r.Conn.ID, r.Conn.Uses = c.sequences.lastWriteUse()
	if check := &c.rare.shutdownCheck; check.open {
		r.Ended = &check.from
	}
	if l := &c.rare.listens; l.requested {
		r.Listen = &Channels{Names: slices.Clone(l.wanted), Encoding: c.settings.encoding(), Waits: l.joining}
	}
	return r
}

// RequestedSlot returns Requests().Conn.Slot, at a lower cost.
func (c *Core) RequestedSlot() Slot { return c.router.requestedSlot() }

// fillRequests adds the router's requests to r: a connection, a WAL position sample or a visibility check.
func (pl *router) fillRequests(r *Requests) {
	r.Sample = pl.readPosition.waiting
	if r.Conn.Slot, r.Conn.Exact = pl.attaching, pl.wantsLastWriteConn; pl.attaching == Standby {
		r.Conn.Standby = pl.wantedStandby
	}
	if pl.monotonic.asking {
		r.Shown = ShownQuestion{Standby: pl.readPosition.standby, Number: pl.monotonic.number}
	}
}
