package clients

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
)

// A psqlConnection is a psql process that reads statements from a pipe. It reports the outcome of each
// statement on standard error, which psql does not buffer.
type psqlConnection struct {
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stderr *bufio.Scanner
	ended  bool
}

// psqlMark is the prefix of the status line that psql prints after each statement.
const psqlMark = "@@"

// connectPsql starts psql and waits until it is connected.
func connectPsql(ctx context.Context, cmd *exec.Cmd) (*psqlConnection, error) {
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, fmt.Errorf("start psql: %w", err)
	}
	stderr, err := cmd.StderrPipe()
	if err != nil {
		return nil, fmt.Errorf("start psql: %w", err)
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start psql: %w", err)
	}
	p := &psqlConnection{cmd: cmd, stdin: stdin, stderr: bufio.NewScanner(stderr)}
	if err := p.exec(ctx, `\set VERBOSITY verbose`); err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

func (p *psqlConnection) exec(ctx context.Context, sql string, args ...any) error {
	_, err := p.send(ctx, psqlText(sql, args)+psqlEnd(sql))
	return err
}

func (p *psqlConnection) value(ctx context.Context, sql string, args ...any) (int64, error) {
	text, err := p.send(ctx, psqlText(sql, args)+` \gset`)
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(text, 10, 64)
}

// psqlEnd returns the terminator for sql: a semicolon, or nothing for a backslash command.
func psqlEnd(sql string) string {
	if strings.HasPrefix(sql, `\`) {
		return ""
	}
	return ";"
}

// psqlText replaces the parameters in sql with literals.
func psqlText(sql string, args []any) string {
	for i, a := range args {
		literal := fmt.Sprint(a)
		if text, ok := a.(string); ok {
			literal = sqlquote.Literal(text)
		}
		sql = strings.ReplaceAll(sql, "$"+strconv.Itoa(i+1), literal)
	}
	return sql
}

// send writes a line to psql and waits for its outcome. It returns the value of the psql variable v. psql
// exits if it loses its connection, and it is killed if ctx is canceled.
func (p *psqlConnection) send(ctx context.Context, line string) (value string, err error) {
	stop := context.AfterFunc(ctx, func() { _ = p.cmd.Process.Kill() })
	defer stop()
	if _, err := fmt.Fprintf(p.stdin, "%s\n\\warn %s :ERROR :SQLSTATE :v\n", line, psqlMark); err != nil {
		return "", p.end(fmt.Errorf("write to psql: %w", err))
	}
	var text string
	for p.stderr.Scan() {
		if rest, ok := strings.CutPrefix(p.stderr.Text(), psqlMark+" "); ok {
			return psqlAnswer(rest, text)
		}
		if text == "" {
			text = p.stderr.Text()
		}
	}
	if state, message, ok := psqlMessage(text); ok {
		return "", p.end(&sqlError{state, message})
	}
	return "", p.end(errors.New("psql has ended: " + text))
}

// psqlAnswer parses the part of a status line after psqlMark.
func psqlAnswer(rest, text string) (value string, err error) {
	words := strings.Fields(rest)
	if len(words) != 3 {
		return "", fmt.Errorf("read psql's answer: %q", rest)
	}
	if words[0] == "true" {
		return "", &sqlError{words[1], text}
	}
	return words[2], nil
}

// psqlMessage extracts the SQLSTATE from a line such as "FATAL: 08007: text", which psql prints with
// VERBOSITY verbose.
func psqlMessage(line string) (state, text string, ok bool) {
	severity, rest, _ := strings.Cut(line, ":  ")
	state, _, ok = strings.Cut(rest, ": ")
	return state, line, ok && len(state) == 5 && severity != ""
}

// end marks the connection as closed because psql has exited, and returns err.
func (p *psqlConnection) end(err error) error {
	p.ended = true
	return err
}

func (p *psqlConnection) closed() bool { return p.ended }

// close closes psql's input, and kills psql if it has not exited after a second.
func (p *psqlConnection) close() {
	p.ended = true
	_ = p.stdin.Close() // psql may already have exited.
	timer := time.AfterFunc(time.Second, func() { _ = p.cmd.Process.Kill() })
	defer timer.Stop()
	for p.stderr.Scan() { // Drain the output so that psql does not block.
	}
	_ = p.cmd.Wait() // Any error on this connection has already been reported.
}
