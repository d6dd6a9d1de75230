package backend

import (
	"context"
	"errors"
	"fmt"
	"net"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgwire"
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
		refused                bool
	}{
		{endlessTerm{}, pgwire.ReplicationNone, "on", "t", true},
		{endlessTerm{}, pgwire.ReplicationNone, "", "t", true},
		{endlessTerm{}, pgwire.ReplicationPhysical, "on", "", true},
		{endlessTerm{}, pgwire.ReplicationNone, "off", "f", false},
		{endlessTerm{}, pgwire.ReplicationNone, "", "f", false},
		{nil, pgwire.ReplicationNone, "on", "t", false},
	} {
		t.Run(fmt.Sprint(tt), func(t *testing.T) {
			f := fake.NewServer(t, func(conn net.Conn) {
				fake.ReadStartup(conn)
				b := pgwire.AppendAuthentication(nil, pgwire.AuthOK, nil)
				if tt.hotStandby != "" {
					b = pgwire.AppendParameterStatus(b, "in_hot_standby", tt.hotStandby)
				}
				_, _ = conn.Write(pgwire.AppendReadyForQuery(pgwire.AppendBackendKeyData(b, 42, []byte("abcd")), pgwire.TxIdle))
				if _, _, err := pgwire.ReadMessage(conn, new([]byte), 1<<16); err == nil {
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
