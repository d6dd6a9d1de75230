package backend

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// endlessTerm is a Term that never ends.
type endlessTerm struct{}

func (endlessTerm) Within(ctx context.Context) (context.Context, func()) { return ctx, func() {} }
func (endlessTerm) Guard(raw net.Conn) (net.Conn, error)                 { return raw, nil }

// TestLoginFindsStandbyAsPrimary checks that a connection to the recorded primary is refused with a temporary
// error if the server is a standby. An empty hotStandby stands for PostgreSQL 13, which does not report it.
func TestLoginFindsStandbyAsPrimary(t *testing.T) {
	for _, tt := range []struct {
		term                   Term
		replication            pgwire.Replication
		hotStandby, inRecovery string
		revoked                bool // whether the role may not execute pg_conf_load_time
		refused                bool
	}{
		{endlessTerm{}, pgwire.ReplicationNone, "on", "t", false, true},
		{endlessTerm{}, pgwire.ReplicationNone, "", "t", false, true},
		{endlessTerm{}, pgwire.ReplicationPhysical, "on", "", false, true},
		{endlessTerm{}, pgwire.ReplicationNone, "off", "f", false, false},
		{endlessTerm{}, pgwire.ReplicationNone, "", "f", false, false},
		{endlessTerm{}, pgwire.ReplicationNone, "", "t", true, true},
		{nil, pgwire.ReplicationNone, "on", "t", false, false},
	} {
		t.Run(fmt.Sprint(tt), func(t *testing.T) {
			f := fake.NewServer(t, func(conn net.Conn) {
				fake.ReadStartup(conn)
				b := pgwire.AppendAuthentication(nil, pgwire.AuthOK, nil)
				if tt.hotStandby != "" {
					b = pgwire.AppendParameterStatus(b, "in_hot_standby", tt.hotStandby)
				}
				_, _ = conn.Write(pgwire.AppendReadyForQuery(pgwire.AppendBackendKeyData(b, 42, []byte("abcd")), pgwire.TxIdle))
				_, sql, err := pgwire.ReadMessage(conn, new([]byte), 1<<16)
				for tt.revoked && err == nil && bytes.Contains(sql, []byte("pg_conf_load_time")) {
					denied := pgwire.AppendError(nil, pgwire.SeverityError, pgerrcode.InsufficientPrivilege, "permission denied", "", "")
					_, _ = conn.Write(pgwire.AppendReadyForQuery(denied, pgwire.TxIdle))
					_, sql, err = pgwire.ReadMessage(conn, new([]byte), 1<<16)
				}
				if err == nil {
					row, _ := (&pgproto3.DataRow{Values: [][]byte{5: []byte(tt.inRecovery), 6: nil}}).Encode(nil)
					_, _ = conn.Write(pgwire.AppendReadyForQuery(row, pgwire.TxIdle))
				}
			})
			who := testIdentity("a")
			who.Replication = tt.replication
			conn, err := withTLS(t, TLSConfig{Mode: SSLDisable}).LogIn(t.Context(), cluster.Backend{Name: "h1", Address: f.Address}, tt.term, who)
			if err == nil {
				defer conn.Close()
			}
			refusal, _ := errors.AsType[*pgwire.ServerError](err)
			if refused := refusal != nil && refusal.Code == pgerrcode.CannotConnectNow; refused != tt.refused || !refused && err != nil {
				t.Errorf("error %v, want a refusal: %t", err, tt.refused)
			}
		})
	}
}
