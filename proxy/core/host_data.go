package core

import (
	"encoding/binary"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/lb"
)

// While a standby's host has other time zones or dictionaries than the primary's (Sharing.HostsDiffer), the messages that may use
// them avoid that standby. Otherwise nothing in this file does any work.

// noteHostData sets m.hostData. b holds the bytes of m. A read-only session gives up an idle server that does not fit.
func (c *Core) noteHostData(m *message, b []byte) {
	v := m.statementVerdict()
	if v == nil {
		return
	}
	readOnly, hosts := c.exchange.refusesWrites(), c.env.HostDifferences()
	m.hostData = v.HostData | lb.Session
	if m.st != nil && (m.st.userTypes || hasZonedType(m.st.parse)) {
		m.hostData |= lb.SessionZone
	}
	setsZone := v.Setter || v.Effects&lb.EffectMeaning != 0
	const snapshot = lb.EffectReadOnly | lb.EffectIsolation
	beginsUnmovable := v.Effects&lb.EffectBegin != 0 && (readOnly || v.Effects&snapshot == snapshot)
	switch {
	case v == unsafeVerdict, v.Unread, beginsUnmovable:
		m.hostData |= lb.AllHostData
	case m.hostData&lb.SessionZone == 0 && !setsZone:
	case hosts.Named(b) || m.st != nil && hosts.Named(m.st.sqlText()):
		m.hostData |= lb.AnyZone
	}
	if readOnly && c.env.LeavesServer(m.hostData, c.settings.timeZone()) && !c.releaseIdlePrimary() {
		c.input.batch.leavesServer = true
	}
}

// leaveBusyServer gives up the server of a read-only session once it has answered the earlier batches of a pipeline. It returns
// false while the queued batch, which has yet to be routed, must wait for that.
func (c *Core) leaveBusyServer() bool {
	if s := c.exchange.conn(Primary); s.pending() > 0 && s.input == inputMessages && !s.unsynced && !c.input.batch.begun() {
		return false
	}
	c.input.batch.leavesServer = false
	c.releaseIdlePrimary()
	return true
}

// hasZonedType reports whether a Parse message gives a parameter a type such as timestamptz. parse may be nil.
func hasZonedType(parse []byte) bool {
	_, rest, _ := pgwire.CString(parse[min(len(parse), pgwire.HeaderLen):])
	_, types, _ := pgwire.CString(rest)
	for i := 2; i+4 <= len(types); i += 4 {
		if lb.ZonedType(binary.BigEndian.Uint32(types[i:])) {
			return true
		}
	}
	return false
}

// hostDiffers reports whether the queued messages may use something that differs on the standby's host. For a standby of
// "", it considers all standbys.
func (pl *router) hostDiffers(standby string) bool {
	if !pl.exchange.batchSharing().HostsDiffer {
		return false
	}
	var uses lb.HostData
	for i := range pl.input.queued {
		uses |= pl.input.queued[i].hostData
	}
	return pl.env.HostDifferences().Affect(standby, uses, pl.settings.timeZone())
}
