package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/printer"
	"go/token"
	"go/types"
	"os"
	"path"
	"slices"
	"strings"
)

// A key identifies a condition regardless of its file, its line and its line breaks.
type key struct {
	Package   string `yaml:"package"`
	Function  string `yaml:"function"` // it ends in "#2" for the second equal condition in a function, and so on
	Operand   string `yaml:"operand"`
	Condition string `yaml:"condition"` // the whole expression that contains the operand
}

// A condition is an operand of && or ||. The expression a && (b || c) has four: a, (b || c), b and c.
type condition struct {
	key
	file                string
	line                int
	firstLine, lastLine int    // of the whole expression
	source              []byte // of the whole file
	start, end          int    // the operand's offsets in source
	neutral             bool   // the value that disables the operand: true for &&, and false for ||
}

// parseConditions returns the conditions of a file in the order of the source, an enclosing one first.
func parseConditions(file string) ([]*condition, error) {
	source, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	positions := token.NewFileSet()
	syntax, err := parser.ParseFile(positions, file, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	var found []*condition
	ast.PreorderStack(syntax, nil, func(n ast.Node, stack []ast.Node) bool {
		if d, ok := n.(*ast.GenDecl); ok && d.Tok == token.CONST {
			return false // a constant cannot call the switch
		}
		op := logicalOperator(n)
		if op == token.ILLEGAL {
			return true
		}
		whole := wholeExpression(n, stack)
		for _, operand := range []ast.Expr{n.(*ast.BinaryExpr).X, n.(*ast.BinaryExpr).Y} {
			if logicalOperator(ast.Unparen(operand)) == op {
				continue // a && b && c has three operands, and a && b is not one of them
			}
			start := positions.Position(operand.Pos())
			found = append(found, &condition{
				key:  key{path.Dir(file), declarationName(stack), oneLine(positions, operand), oneLine(positions, whole)},
				file: file, line: start.Line,
				firstLine: positions.Position(whole.Pos()).Line, lastLine: positions.Position(whole.End()).Line,
				source: source, start: start.Offset, end: positions.Position(operand.End()).Offset,
				neutral: op == token.LAND,
			})
		}
		return true
	})
	slices.SortStableFunc(found, func(a, b *condition) int { return cmp.Compare(a.start, b.start) })

	seen := map[key]int{}
	for _, c := range found {
		if seen[c.key]++; seen[c.key] > 1 {
			c.Function += fmt.Sprintf("#%d", seen[c.key])
		}
	}
	return found, nil
}

// logicalOperator returns the operator of n if that is && or ||, and otherwise token.ILLEGAL.
func logicalOperator(n ast.Node) token.Token {
	if b, ok := n.(*ast.BinaryExpr); ok && (b.Op == token.LAND || b.Op == token.LOR) {
		return b.Op
	}
	return token.ILLEGAL
}

// wholeExpression returns the largest expression of operators and parentheses around n, whose ancestors are in stack.
func wholeExpression(n ast.Node, stack []ast.Node) ast.Node {
	for _, parent := range slices.Backward(stack) {
		switch parent.(type) {
		case *ast.BinaryExpr, *ast.UnaryExpr, *ast.ParenExpr:
			n = parent
		default:
			return n
		}
	}
	return n
}

// declarationName returns the name of the outermost function, method or variable in stack.
func declarationName(stack []ast.Node) string {
	for _, n := range stack {
		switch n := n.(type) {
		case *ast.ValueSpec:
			return n.Names[0].Name
		case *ast.FuncDecl:
			if n.Recv == nil {
				return n.Name.Name
			}
			return strings.TrimPrefix(types.ExprString(n.Recv.List[0].Type), "*") + "." + n.Name.Name
		}
	}
	return ""
}

// oneLine prints n without comments and line breaks.
func oneLine(positions *token.FileSet, n ast.Node) string {
	var text strings.Builder
	_ = printer.Fprint(&text, positions, n) // a Builder does not fail
	return strings.Join(strings.Fields(text.String()), " ")
}
