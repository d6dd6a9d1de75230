package session

import (
	"slices"
)

// Requests is what the session wants of its driver. The method that is named with each gives the core the result.
type Requests struct {
	// Released are connections that the session does not use any more. The slice is valid until the next call of the core.
	Released []Detachment
	// Conn: the session waits for a server connection (Attach, AttachFailed).
	Conn ConnRequest
	// Sample: it waits for a new sample of the standbys' positions. The driver calls Client with each, and StopWaiting if none
	// comes in time.
	Sample bool
	// Shown: does the primary show all that a standby has shown? (ShownChecked)
	Shown ShownQuestion
	// Ended: why has that server ended the connection to the primary by 57P01? Until ShutdownChecked nothing is sent there.
	// nil: that is not asked.
	Ended *ServerRun
	// Linger: StopLingering after LingerTime.
	Linger bool
	// Listen: the shared connection must listen to these channels for the session. nil: nothing has changed.
	Listen *Channels
}

// ConnRequest is about a server connection. Wants says more about it.
type ConnRequest struct {
	Slot    Slot   // None: the session waits for none
	Standby string // the backend, for slot Standby
	// Exact: it is the connection with that ID, if nobody has used it since its use number Uses, and else any. It has the values
	// of sequences of the session's last write.
	Exact    bool
	ID, Uses uint64
}

// ServerRun is one run of a server, from its start to its end.
type ServerRun struct {
	Backend string
	Run     uint64 // 0: not known
}

// ShownQuestion is about a standby. It has a number; 0: there is no question.
type ShownQuestion struct {
	Standby string
	Number  uint32
}

// Channels are what a session listens to.
type Channels struct {
	Names    []string
	Encoding string // of the client
	Waits    bool   // the session waits for ChannelsJoined
}

// Requests returns what the session wants now.
func (c *Core) Requests() Requests {
	r := Requests{Released: c.detached[:c.releasedCount], Linger: c.sequences.lingering()}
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

// request adds what the placing of messages waits for.
func (pl *router) fillRequests(r *Requests) {
	r.Sample = pl.readPosition.waiting
	if r.Conn.Slot, r.Conn.Exact = pl.attaching, pl.wantsLastWriteConn; pl.attaching == Standby {
		r.Conn.Standby = pl.wantedStandby
	}
	if pl.monotonic.asking {
		r.Shown = ShownQuestion{Standby: pl.readPosition.standby, Number: pl.monotonic.number}
	}
}
