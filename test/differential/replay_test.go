package differential

import (
	"context"
	"encoding/binary"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// stepTimeout limits each step, so that a hang is reported as a differing response.
const stepTimeout = 40 * time.Second

// A reply is the response to one step, with the resulting transaction status.
type reply struct {
	answer
	status byte // transaction status from ReadyForQuery; 0 if the session has ended
}

// String formats the reply for failure messages.
func (r reply) String() string {
	switch r.status {
	case 0:
		return r.answer.String() + " [session ended]"
	case 'T':
		return r.answer.String() + " [in a transaction]"
	case 'E':
		return r.answer.String() + " [in a failed transaction]"
	}
	return r.answer.String()
}

// An actor is one client of a script.
type actor struct {
	conn  *pgconn.PgConn
	types map[string][]uint32 // parameter type OIDs of each prepared statement
}

// A cast is the set of clients that run a script against one address.
type cast struct {
	dsn    string
	actors map[int]*actor
}

// play runs one step. It connects the step's client first if necessary.
func (c *cast) play(ctx context.Context, s step) reply {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	a := c.actors[s.client]
	if a == nil {
		conn, err := connect(ctx, c.dsn)
		if err != nil {
			return reply{answer: answerOf(nil, err)}
		}
		a = &actor{conn: conn, types: make(map[string][]uint32)}
		c.actors[s.client] = a
	}
	var got answer
	switch s.verb {
	case simple:
		got = query(ctx, a.conn, s.sql)
	case once:
		values, _ := encode(nil, s.args)
		r := a.conn.ExecParams(ctx, s.sql, values, nil, nil, nil).Read()
		got = answerOf([]*pgconn.Result{r}, r.Err)
	case batches:
		var b pgconn.Batch
		for sql := range strings.SplitSeq(s.sql, "; ") {
			b.ExecParams(sql, nil, nil, nil, nil)
		}
		got = answerOf(a.conn.ExecBatch(ctx, &b).ReadAll())
	case prepares:
		d, err := a.conn.Prepare(ctx, s.name, s.sql, nil)
		got = answerOf(nil, err)
		if err == nil {
			a.types[s.name] = d.ParamOIDs
			got.text = fmt.Sprint("parameters ", d.ParamOIDs, describe(d.Fields))
		}
	case executes:
		values, formats := encode(a.types[s.name], s.args)
		r := a.conn.ExecPrepared(ctx, s.name, values, formats, nil).Read()
		got = answerOf([]*pgconn.Result{r}, r.Err)
		if r.Err == nil {
			got.text += describe(r.FieldDescriptions)
		}
	case leaves:
		c.leave(ctx, s.client)
		return reply{status: 'I'}
	case migrates, restarts:
		panic("BUG: no client does this")
	}
	if a.conn.IsClosed() {
		delete(c.actors, s.client)
		return reply{answer: got}
	}
	return reply{answer: got, status: a.conn.TxStatus()}
}

func (c *cast) leave(ctx context.Context, client int) {
	if a := c.actors[client]; a != nil {
		_ = a.conn.Close(ctx)
		delete(c.actors, client)
	}
}

// close disconnects all clients.
func (c *cast) close(ctx context.Context) {
	for client := range c.actors {
		c.leave(ctx, client)
	}
}

// describe formats the names and type OIDs of the columns.
func describe(fields []pgconn.FieldDescription) string {
	var b strings.Builder
	for _, f := range fields {
		fmt.Fprintf(&b, " %s:%d", f.Name, f.DataTypeOID)
	}
	return b.String()
}

// encode encodes parameters like a driver that caches their types: integers and timestamps in binary, and
// everything else as text.
func encode(types []uint32, args []string) (values [][]byte, formats []int16) {
	for i, arg := range args {
		n, _ := strconv.ParseInt(arg, 10, 64)
		value, format := []byte(arg), int16(1)
		switch oid := uint32(0); {
		case i < len(types):
			oid = types[i]
			switch oid {
			case 23: // int4
				value = binary.BigEndian.AppendUint32(nil, uint32(n))
			case 20: // int8
				value = binary.BigEndian.AppendUint64(nil, uint64(n))
			case 1114, 1184: // timestamp, timestamptz: microseconds since 2000
				value = binary.BigEndian.AppendUint64(nil, uint64(n*3_600_000_000))
			default:
				format = 0
			}
		default:
			format = 0
		}
		if arg == null {
			value = nil
		}
		values, formats = append(values, value), append(formats, format)
	}
	return values, formats
}

// follow puts a direct session into the state in which an accepted error left the corresponding session of
// pgproxy, so that later steps can be compared.
func (c *cast) follow(ctx context.Context, client int, got reply) error {
	a := c.actors[client]
	switch {
	case got.status == 0:
		c.leave(ctx, client)
	case a == nil:
	case got.status == 'I' && a.conn.TxStatus() != 'I':
		return a.conn.Exec(ctx, "ROLLBACK").Close()
	case got.status == 'E' && a.conn.TxStatus() == 'T':
		_ = a.conn.Exec(ctx, "DO $$ BEGIN RAISE 'lost'; END $$").Close()
	}
	return nil
}

// unlock releases a client's advisory locks, as a restart of its server would. Other clients may request them
// later.
func (c *cast) unlock(ctx context.Context, client int) {
	if a := c.actors[client]; a != nil {
		_ = a.conn.Exec(ctx, "SELECT pg_advisory_unlock_all()").Close() // This fails in an aborted transaction.
	}
}

// stateful matches statements that create session state which cannot move to another connection.
var stateful = regexp.MustCompile(`TEMP TABLE|advisory_lock|WITH HOLD`)
