package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"testing"
)

// TestGoroutinesDoNotUseNamedResults checks that no goroutine or timer uses a named result of the
// enclosing function. A return statement writes the named results, which would race with the
// goroutine. For example, `return nil, err` could set a connection to nil while the goroutine uses
// it.
func TestGoroutinesDoNotUseNamedResults(t *testing.T) {
	for _, s := range sources(t) {
		for _, id := range sharedResults(s.file) {
			t.Errorf("%s: the result %s is used by a function that may run concurrently with the return: "+
				"give it a variable of its own", s.fset.Position(id.Pos()), id.Name)
		}
	}

	bad, err := parser.ParseFile(token.NewFileSet(), "bad.go", `package bad
func dial() (c net.Conn, err error) {
	c, err = open()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	go func() { log(err) }()
	return nil, handshake(c)
}`, 0)
	if err != nil {
		t.Fatal(err)
	}
	if got := len(sharedResults(bad)); got != 2 {
		t.Errorf("found %d shared results, want 2", got)
	}
}

// sharedResults returns the uses of a function's named results inside concurrent function literals.
// A literal is concurrent if it is started by a go statement, or passed to Go or AfterFunc.
func sharedResults(file *ast.File) []*ast.Ident {
	var out []*ast.Ident
	ast.Inspect(file, func(n ast.Node) bool {
		switch f := n.(type) {
		case *ast.FuncDecl:
			out = append(out, sharedBy(f.Type, f.Body)...)
		case *ast.FuncLit:
			out = append(out, sharedBy(f.Type, f.Body)...)
		}
		return true
	})
	return out
}

func sharedBy(f *ast.FuncType, body *ast.BlockStmt) []*ast.Ident {
	if f.Results == nil || body == nil {
		return nil
	}

	results := map[any]bool{} // keyed by the declaration that the parser resolved
	for _, field := range f.Results.List {
		for _, name := range field.Names {
			results[name.Obj] = true
		}
	}

	var out []*ast.Ident
	uses := func(n ast.Node) bool {
		if id, ok := n.(*ast.Ident); ok && id.Obj != nil && results[id.Obj] {
			out = append(out, id)
		}
		return true
	}

	ast.Inspect(body, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			ast.Inspect(n.Call.Fun, uses)
		case *ast.CallExpr:
			if sel, ok := n.Fun.(*ast.SelectorExpr); ok && (sel.Sel.Name == "Go" || sel.Sel.Name == "AfterFunc") {
				for _, arg := range n.Args {
					if l, ok := arg.(*ast.FuncLit); ok {
						ast.Inspect(l, uses)
					}
				}
			}
		}
		return true
	})
	return out
}
