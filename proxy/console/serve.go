package console

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

// maxBody limits the size of a client message, in bytes. All valid commands are much shorter.
const maxBody = 64 << 10

// maxStatements limits the number of prepared statements, and separately of portals, per client.
const maxStatements = 1000

// Source returns the rows of the command SHOW show. Each row has one value per column in columns.txt: a
// string, an int, or nil for NULL.
type Source func(show string) [][]any

// Parameters lists the ParameterStatus values that a console client receives at login.
var Parameters = []pgwire.Parameter{
	{Name: "server_version", Value: "1.26.0/bouncer"},
	{Name: "client_encoding", Value: "UTF8"},
	{Name: "server_encoding", Value: "UTF8"},
	{Name: "DateStyle", Value: "ISO"},
	{Name: "TimeZone", Value: "GMT"},
	{Name: "standard_conforming_strings", Value: "on"},
	{Name: "is_superuser", Value: "off"},
}

// client is the protocol state of one console client.
type client struct {
	*pgproto3.Backend // decodes from the message buffer and writes to the connection
	in                *bufio.Reader
	message           bytes.Buffer // the one message that is being decoded
	rows              Source
	statements        map[string]command
	portals           map[string]portal
	failed            bool // true after an error; messages are skipped until the next Sync
}

// portal is a command bound to its result formats (PostgreSQL manual, "Formats and Format Codes").
type portal struct {
	command
	formats []int16
}

// Serve handles a client's commands until the client disconnects. The caller must already have sent the
// startup response.
func Serve(conn io.ReadWriter, rows Source) error {
	c := &client{in: bufio.NewReader(conn), rows: rows, statements: make(map[string]command), portals: make(map[string]portal)}
	c.Backend = pgproto3.NewBackend(&c.message, conn)
	for {
		m, err := c.receive()
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read a console command: %w", err)
		}
		if _, leaves := m.(*pgproto3.Terminate); leaves {
			return nil
		}
		if m != nil {
			c.answer(m)
		}
		if err := c.Flush(); err != nil {
			return fmt.Errorf("respond to a console command: %w", err)
		}
	}
}

// receive returns the client's next message. If the message is longer than maxBody, receive skips it, queues
// an error for the client and returns nil.
func (c *client) receive() (pgproto3.FrontendMessage, error) {
	header, err := c.in.Peek(pgwire.HeaderLen)
	if err != nil {
		return nil, err
	}
	typ, length, _, err := pgwire.Header(header)
	if err != nil {
		return nil, err
	}
	if length-pgwire.HeaderLen <= maxBody {
		if _, err := io.CopyN(&c.message, c.in, int64(length)); err != nil {
			return nil, err
		}
		return c.Receive()
	}
	if _, err := c.in.Discard(length); err != nil || c.failed {
		return nil, err
	}
	c.fail(&pgwire.Error{
		Code:    pgerrcode.ProgramLimitExceeded,
		Message: fmt.Sprintf("pgproxy: a command of %d bytes is too long for PgBouncer's console: the limit is %d", length-pgwire.HeaderLen, maxBody),
		Hint:    "For SQL connect to another database.",
	})
	if c.failed = typ != pgwire.Query; !c.failed {
		c.ready()
	}
	return nil, nil
}

// answer handles one message and queues the response.
func (c *client) answer(m pgproto3.FrontendMessage) {
	if _, sync := m.(*pgproto3.Sync); sync {
		c.failed = false
		c.ready()
		return
	}
	if c.failed {
		return
	}
	if q, simple := m.(*pgproto3.Query); simple {
		cmd, err := parse(q.String)
		if err == nil {
			p := portal{command: cmd}
			c.describe(p)
			c.execute(p)
		} else {
			c.fail(err)
		}
		c.ready()
		return
	}
	if err := c.extended(m); err != nil {
		c.fail(err)
		c.failed = true
	}
}

func (c *client) ready() { c.Send(&pgproto3.ReadyForQuery{TxStatus: pgwire.TxIdle}) }

func (c *client) fail(err *pgwire.Error) {
	c.Send(&pgproto3.ErrorResponse{Severity: pgwire.SeverityError, SeverityUnlocalized: pgwire.SeverityError, Code: err.Code, Message: cleantext.Message(err.Message), Hint: err.Hint})
}

// extended handles a message of the extended query protocol.
func (c *client) extended(m pgproto3.FrontendMessage) *pgwire.Error {
	switch m := m.(type) {
	case *pgproto3.Parse:
		cmd, err := parse(m.Query)
		if err != nil {
			return err
		}
		if len(c.statements) == maxStatements {
			return &pgwire.Error{Code: pgerrcode.ProgramLimitExceeded, Message: "pgproxy: too many prepared statements in PgBouncer's console"}
		}
		c.statements[m.Name] = cmd
		c.Send(&pgproto3.ParseComplete{})
	case *pgproto3.Bind:
		cmd, known := c.statements[m.PreparedStatement]
		if !known {
			return unknown(pgerrcode.InvalidSQLStatementName, "prepared statement", m.PreparedStatement)
		}
		if len(c.portals) == maxStatements {
			clear(c.portals)
		}
		c.portals[m.DestinationPortal] = portal{cmd, append([]int16(nil), m.ResultFormatCodes...)}
		c.Send(&pgproto3.BindComplete{})
	case *pgproto3.Describe:
		p, known := c.portals[m.Name]
		if m.ObjectType == 'S' {
			p.command, known = c.statements[m.Name]
			p.formats = nil
		}
		if !known {
			return unknown(pgerrcode.InvalidCursorName, "portal or statement", m.Name)
		}
		if m.ObjectType == 'S' {
			c.Send(&pgproto3.ParameterDescription{})
		}
		if p.columns == nil {
			c.Send(&pgproto3.NoData{})
		}
		c.describe(p)
	case *pgproto3.Execute:
		p, known := c.portals[m.Portal]
		if !known {
			return unknown(pgerrcode.InvalidCursorName, "portal", m.Portal)
		}
		c.execute(p)
	case *pgproto3.Close:
		if m.ObjectType == 'S' {
			delete(c.statements, m.Name)
		} else {
			delete(c.portals, m.Name)
		}
		c.Send(&pgproto3.CloseComplete{})
	case *pgproto3.Flush:
	default:
		return &pgwire.Error{Code: pgerrcode.ProtocolViolation, Message: fmt.Sprintf("pgproxy: PgBouncer's console does not support %s messages", strings.TrimPrefix(fmt.Sprintf("%T", m), "*pgproto3."))}
	}
	return nil
}

func unknown(code, kind, name string) *pgwire.Error {
	return &pgwire.Error{Code: code, Message: fmt.Sprintf("%s \"%s\" does not exist", kind, name)}
}

// describe sends the RowDescription of p, if its command returns rows.
func (c *client) describe(p portal) {
	if p.columns == nil {
		return
	}
	fields := make([]pgproto3.FieldDescription, len(p.columns))
	for i, col := range p.columns {
		size := int16(-1)
		if col.oid == int4OID {
			size = 4
		}
		fields[i] = pgproto3.FieldDescription{Name: []byte(col.name), DataTypeOID: col.oid, DataTypeSize: size, TypeModifier: -1, Format: p.format(i)}
	}
	c.Send(&pgproto3.RowDescription{Fields: fields})
}

// format returns the format code of column i.
func (p *portal) format(i int) int16 {
	switch len(p.formats) {
	case 0:
		return pgproto3.TextFormat
	case 1:
		return p.formats[0]
	}
	return p.formats[min(i, len(p.formats)-1)]
}

// execute runs the portal's command and sends its result.
func (c *client) execute(p portal) {
	switch {
	case p.tag == "":
		c.Send(&pgproto3.EmptyQueryResponse{})
		return
	case p.help:
		c.Send(&pgproto3.NoticeResponse{Severity: "NOTICE", SeverityUnlocalized: "NOTICE", Code: pgerrcode.SuccessfulCompletion, Message: "Console usage", Detail: help()})
	case p.columns != nil:
		for _, row := range c.rowsOf(p.show) {
			values := make([][]byte, len(row))
			for i, v := range row {
				values[i] = encode(v, p.columns[i].oid, p.format(i))
			}
			c.Send(&pgproto3.DataRow{Values: values})
		}
	}
	c.Send(&pgproto3.CommandComplete{CommandTag: []byte(p.tag)})
}

// rowsOf returns the rows of SHOW show, where show names a parameter or a console command.
func (c *client) rowsOf(show string) [][]any {
	for _, p := range Parameters {
		if strings.EqualFold(p.Name, show) {
			return [][]any{{p.Value}}
		}
	}
	return c.rows(show)
}
