package differential

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

// ledgerSchema has a table in each of two schemas. A row records the role and the transaction that wrote it.
const ledgerSchema = `CREATE ROLE clerk; GRANT clerk TO app; CREATE SCHEMA branch;
CREATE TABLE public.entries (id int, author name DEFAULT current_user, tx bigint DEFAULT txid_current());
CREATE TABLE branch.entries (LIKE public.entries INCLUDING ALL);
CREATE TABLE public.thousand AS SELECT generate_series(1, 1000) AS n;
CREATE VIEW public.ledger AS SELECT *, 'public' AS schema FROM public.entries UNION ALL SELECT *, 'branch' FROM branch.entries;
GRANT ALL ON SCHEMA public, branch TO PUBLIC; GRANT ALL ON ALL TABLES IN SCHEMA public, branch TO PUBLIC`

const (
	readLedger = "SELECT id FROM public.ledger"
	// endlessRead is a proven read that runs until it is canceled or killed.
	endlessRead = "SELECT count(*) AS endless FROM public.thousand a, public.thousand b, public.thousand c, public.thousand d"
)

// A pipelinedScript is the input of one session. No statement fails unless pgproxy intervenes.
type pipelinedScript struct {
	messages batch
	batches  []scriptedBatch
	outside  []int // numbers of messages after which no transaction is open
	endless  int   // index of the first message of the batch with endlessRead
}

type scriptedBatch struct {
	sql     string
	end     int   // number of messages up to the end of the batch
	commits []int // rows that the batch commits
}

// A scriptWriter draws a pipelinedScript.
type scriptWriter struct {
	*generator
	pipelinedScript
	lastID *int
	rows   []int           // rows of the current transaction
	named  map[string]bool // statements that are prepared under their own text as the name
	hasSQL bool            // PREPARE has created the statement w
}

// drawScript draws a script whose rows have IDs above *lastID. If endless is true, it contains one endlessRead.
func drawScript(g *generator, lastID *int, endless bool) pipelinedScript {
	const transactions = 6
	w := scriptWriter{generator: g, lastID: lastID, named: make(map[string]bool)}
	slow := g.IntN(transactions)
	for i := range transactions {
		w.transaction(endless && i == slow)
	}
	w.rows = nil
	w.addBatch(w.insert())
	w.batches[len(w.batches)-1].commits = w.rows
	return w.pipelinedScript
}

func (w *scriptWriter) insert() string {
	*w.lastID++
	w.rows = append(w.rows, *w.lastID)
	return fmt.Sprintf("INSERT INTO entries VALUES (%d)", *w.lastID)
}

// replacedInsert returns the statements that give the name w to a new INSERT, and run it.
func (w *scriptWriter) replacedInsert() (statements []string) {
	if w.hasSQL {
		statements = []string{"DEALLOCATE w"}
	}
	w.hasSQL = true
	return append(statements, "PREPARE w AS "+w.insert(), "EXECUTE w")
}

func (w *scriptWriter) statement(inBlock bool) string {
	schema, role := w.pick("branch", "branch", "public"), w.pick("clerk", "clerk", "NONE")
	switch n := w.IntN(8); {
	case n == 0:
		return readLedger
	case n == 1, n <= 3 && !inBlock:
		return w.pick("SET search_path = "+schema, "SET ROLE "+role, "SELECT set_config('search_path', '"+schema+"', false)", "RESET ALL")
	case n == 2:
		return w.pick("SET LOCAL search_path = "+schema, "SET LOCAL ROLE "+role)
	}
	return w.insert()
}

// transaction adds a transaction block in any number of batches, or one batch that is an implicit transaction.
func (w *scriptWriter) transaction(endless bool) {
	w.outside, w.rows = append(w.outside, len(w.messages)), nil
	if endless && w.IntN(2) == 0 {
		w.addBatch(endlessRead)
		return
	}
	var statements []string
	block, end := w.IntN(2) == 0, ""
	for range 1 + w.IntN(3) {
		statements = append(statements, w.statement(block))
	}
	if w.IntN(4) == 0 {
		statements = append(statements, w.replacedInsert()...)
	}
	if endless {
		statements = slices.Insert(statements, w.IntN(len(statements)+1), endlessRead)
	}
	if block {
		end = w.pick("COMMIT", "COMMIT", "ROLLBACK")
		statements = slices.Concat([]string{w.pick("BEGIN", "START TRANSACTION", "BEGIN ISOLATION LEVEL REPEATABLE READ")}, statements, []string{end})
	}
	for len(statements) > 0 {
		n := len(statements)
		if block {
			n = 1 + w.IntN(2)*w.IntN(n)
		}
		w.addBatch(statements[:n]...)
		statements = statements[n:]
	}
	if end != "ROLLBACK" {
		w.batches[len(w.batches)-1].commits = w.rows
	}
}

// addBatch adds the statements as a simple query, or in the extended protocol.
func (w *scriptWriter) addBatch(statements ...string) {
	sql := strings.Join(statements, "; ")
	if slices.Contains(statements, endlessRead) {
		w.endless = len(w.messages)
	}
	switch n := w.IntN(5); {
	case n < 2:
		w.messages = append(w.messages, queries(sql)...)
	case n == 2 && len(statements) == 1: // The unnamed statement is parsed in a batch of its own.
		w.messages = append(w.messages, &pgproto3.Parse{Query: sql}, &pgproto3.Sync{})
		w.batches = append(w.batches, scriptedBatch{sql: "Parse", end: len(w.messages)})
		w.messages = append(w.messages, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Sync{})
	default:
		for _, statement := range statements {
			name := w.pick("", fmt.Sprintf("%.60s", statement))
			if name == "" || !w.named[name] {
				w.messages, w.named[name] = append(w.messages, &pgproto3.Parse{Name: name, Query: statement}), true
			}
			w.messages = append(w.messages, &pgproto3.Bind{PreparedStatement: name}, &pgproto3.Execute{})
			if w.IntN(6) == 0 {
				w.messages = append(w.messages, &pgproto3.Flush{})
			}
		}
		w.messages = append(w.messages, &pgproto3.Sync{})
	}
	w.batches = append(w.batches, scriptedBatch{sql: sql, end: len(w.messages)})
}

// complete returns the number of batches that end within the first n messages.
func (s *pipelinedScript) complete(n int) (batches int) {
	for batches < len(s.batches) && s.batches[batches].end <= n {
		batches++
	}
	return batches
}

// finite returns the script with a quick read in place of endlessRead.
func (s *pipelinedScript) finite() *pipelinedScript {
	out := pipelinedScript{batches: s.batches, messages: slices.Clone(s.messages)}
	for i, m := range out.messages {
		switch m := m.(type) {
		case *pgproto3.Query:
			out.messages[i] = &pgproto3.Query{String: strings.Replace(m.String, endlessRead, "SELECT 0", 1)}
		case *pgproto3.Parse:
			out.messages[i] = &pgproto3.Parse{Name: m.Name, Query: strings.Replace(m.Query, endlessRead, "SELECT 0", 1)}
		}
	}
	return &out
}
