package archtest

import (
	"go/ast"
	"strings"
	"testing"
)

// TestAutoConfHasOneWriter checks that no other part of the agent builds the path of postgresql.auto.conf, or
// begins a query with ALTER SYSTEM.
func TestAutoConfHasOneWriter(t *testing.T) {
	for _, s := range sources(t) {
		if s.test || !covers("failover/agent/...", s.dir) || s.dir == agent+"autoconf" {
			continue
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.BasicLit:
				if strings.Trim(n.Value, "`\"/") == "postgresql.auto.conf" {
					t.Errorf("%s: use package autoconf for postgresql.auto.conf", s.position(n))
				}
			case *ast.CallExpr:
				if f, ok := n.Fun.(*ast.SelectorExpr); ok && runsQuery[f.Sel.Name] && len(n.Args) > 0 && beginsWith(n.Args[len(n.Args)-1], "ALTER SYSTEM") {
					t.Errorf("%s: use package autoconf for ALTER SYSTEM", s.position(n))
				}
			}
			return true
		})
	}
}

// runsQuery holds the names of the functions with which the agent runs a query.
var runsQuery = map[string]bool{"Row": true, "Rows": true, "Run": true, "Exec": true}

// beginsWith reports whether the first string literal in e begins with prefix.
func beginsWith(e ast.Expr, prefix string) bool {
	for n := range ast.Preorder(e) {
		if literal, ok := n.(*ast.BasicLit); ok {
			return strings.HasPrefix(strings.Trim(literal.Value, "`\""), prefix)
		}
	}
	return false
}
