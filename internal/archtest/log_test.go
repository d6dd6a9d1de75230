package archtest

import (
	"go/ast"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// composedMessages lists the log messages that are not constants. A bug report has a message up to its explanation (package
// redact), so each of these puts ": " before any text from a server, a command or a file.
var composedMessages = []string{
	`"disk: " + string(step.Action)`, `"patroni: " + trouble`, `"raft: " + msg`, `"virtual IP: cannot " + doing`, `"watchdog: " + text`,
	`fmt.Sprintf("cluster: %s", c)`, `s.Action.String() + " has failed"`, `s.String()`, `w.Error()`, `w.explain(problem, database)`,
}

// TestLogMessages checks that variable text is logged in a field, which a bug report hides, and not in the message.
func TestLogMessages(t *testing.T) {
	logger := regexp.MustCompile(`(?i)log(ger)?(\(\)|\.With\(.*\))?\.(Info|Warn|Error|Log)$`)
	for _, s := range sources(t) {
		if s.test || strings.HasPrefix(s.dir, "test/") || strings.HasPrefix(s.dir, "internal/testing/") {
			continue
		}
		for n := range ast.Preorder(s.ast) {
			call, ok := n.(*ast.CallExpr)
			if !ok || len(call.Args) == 0 || !logger.MatchString(types.ExprString(call.Fun)) {
				continue
			}
			message := call.Args[0]
			if strings.HasSuffix(types.ExprString(call.Fun), ".Log") && len(call.Args) > 2 {
				message = call.Args[2]
			}
			if text := types.ExprString(message); !isLiteral(message) && !slices.Contains(composedMessages, text) {
				t.Errorf("%s: the log message %s is not a constant; move the variable text into a field", s.position(call), text)
			}
		}
	}
}

// isLiteral reports whether e is a literal, or a sum of literals.
func isLiteral(e ast.Expr) bool {
	if sum, ok := e.(*ast.BinaryExpr); ok {
		return isLiteral(sum.X) && isLiteral(sum.Y)
	}
	_, ok := e.(*ast.BasicLit)
	return ok
}
