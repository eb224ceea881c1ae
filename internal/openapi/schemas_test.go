package openapi

import (
	"cmp"
	"flag"
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"queen/broker/command"
	"queen/broker/state"
	"queen/internal/config"
)

var update = flag.Bool("update", false, "rewrite the derived schemas of openapi.yaml")

const marker = "    # `make generate` derives the rest from the Go types (internal/openapi). Do not edit it.\n"

// packageDirs has the packages whose types the description may refer to.
var packageDirs = map[string]string{
	"console":      "internal/console",
	"controlplane": "internal/controlplane",
	"health":       "internal/health",
	"lake":         "internal/lake",
	"protocol":     "broker/protocol",
	"record":       "stages/record",
	"sinkapi":      "stages/sinkapi",
	"sinkstate":    "internal/sinkstate",
	"status":       "internal/sink/status",
	"typed":        "stages/typed",
}

// Client generators name their types after the schemas, so a schema keeps its prefix when its type moves
// to another package. publishedAs has the prefixes that differ from the name of the package.
var publishedAs = map[string]string{"health": "console", "sinkstate": "sinkapi", "typed": "sinkapi"}

// protocolPrefixes has the prefix of the types in each file of package protocol, unless it is "api".
var protocolPrefixes = map[string]string{
	"codes.go":    "service",
	"erase.go":    "sinkapi",
	"fill.go":     "sinkapi",
	"members.go":  "raftnode",
	"recovery.go": "sinkapi",
	"sinks.go":    "sinkapi",
	"tenants.go":  "controlplane",
}

var qualifiedName = regexp.MustCompile(`\b[a-z]+\.[A-Z]\w*`)

// withPublishedNames applies publishedAs to Go source, including its comments.
func withPublishedNames(source string) string {
	return qualifiedName.ReplaceAllStringFunc(source, func(match string) string {
		pkg, rest, _ := strings.Cut(match, ".")
		return cmp.Or(publishedAs[pkg], pkg) + "." + rest
	})
}

// overrides has the schemas that cannot be derived from a Go declaration. There are three cases:
// types with their own encoding, fields that hold raw JSON, and fields that a handler adds to a
// struct.
var overrides = map[string]schema{
	"string":          {Type: "string"},
	"bool":            {Type: "boolean"},
	"int":             {Type: "integer"},
	"int64":           {Type: "integer", Format: "int64"},
	"record.Micros":   {Type: "integer", Format: "int64"},
	"uint64":          {Type: "integer", Minimum: new(int64(0))},
	"float32":         {Type: "number"},
	"float64":         {Type: "number"},
	"[]byte":          {Type: "string", Format: "byte"},
	"any":             {},
	"json.RawMessage": {},
	"record.TenantID": {Type: "string"},

	"api.QueueOptions":  ref("QueueOptions"),
	"status.NullString": {Type: []string{"string", "null"}},

	"api.DeadLetterInfo.data":                     ref("Data"),
	"api.DeadLetterInfo.kafka":                    ref("KafkaRecord"),
	"api.DeadLetterInfo.payload":                  ref("Payload"),
	"api.KVErrorResponse.error":                   {Type: "string"}, // has more codes than service.Code
	"api.MessageInfo.data":                        ref("Data"),
	"api.MessageInfo.kafka":                       ref("KafkaRecord"),
	"api.MessageInfo.payload":                     ref("Payload"),
	"api.ReplayResponse.replayedAs":               ref("PushResult"),
	"api.StatusResponse.s3":                       ref("status.Report"),
	"controlplane.ClusterInfo.broker_tenant_uuid": {Type: "string", Format: "uuid"},
	"controlplane.ClusterRequest.slug":            ref("Slug"),
	"controlplane.ProvisionRequest.tenant_slug":   ref("Slug"),
	"controlplane.SinkResponse.config":            ref("SinkSettings"),
	"controlplane.TenantRequest.slug":             ref("Slug"),
}

// schema is the part of JSON Schema that derived schemas use.
type schema struct {
	Ref         string            `yaml:"$ref,omitempty"`
	Description string            `yaml:"description,omitempty"`
	Type        any               `yaml:"type,omitempty"` // a name, or a list of them
	Format      string            `yaml:"format,omitempty"`
	Enum        []string          `yaml:"enum,omitempty"`
	Pattern     string            `yaml:"pattern,omitempty"`
	Minimum     *int64            `yaml:"minimum,omitempty"`
	Maximum     *int64            `yaml:"maximum,omitempty"`
	Default     any               `yaml:"default,omitempty"`
	Items       *schema           `yaml:"items,omitempty"`
	AnyOf       []schema          `yaml:"anyOf,omitempty"`
	Required    []string          `yaml:"required,omitempty"`
	Properties  map[string]schema `yaml:"properties,omitempty"`
	Values      *schema           `yaml:"additionalProperties,omitempty"`
}

func ref(name string) schema { return schema{Ref: "#/components/schemas/" + name} }

func (s schema) orNull() schema {
	if name, ok := s.Type.(string); ok {
		s.Type = []string{name, "null"}
		return s
	}
	return schema{AnyOf: []schema{s, {Type: "null"}}}
}

func TestSchemasMatchTypes(t *testing.T) {
	written, derived, ok := strings.Cut(readDescription(t), marker)
	if !ok {
		t.Fatalf("openapi.yaml lacks the line %q", marker)
	}

	d := &deriver{t: t, types: map[string]*doc.Type{}, published: map[string]string{}, schemas: map[string]schema{}}
	d.parseTypes()
	d.addQueueOptions()
	d.addSinkSettings()

	// Each round adds the types that the text so far refers to.
	var want string
	for previous := "-"; want != previous; {
		previous = want
		for _, match := range regexp.MustCompile(`/schemas/(\w+\.\w+)`).FindAllStringSubmatch(written+want, -1) {
			d.add(match[1])
		}
		want = d.String()
	}

	if *update {
		if err := os.WriteFile(descriptionFile, []byte(written+marker+want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if derived != want {
		t.Error("docs/reference/openapi.yaml is out of date: run `make generate`")
	}
}

// parseTypes reads the types of packageDirs.
func (d *deriver) parseTypes() {
	t := d.t
	for name, dir := range packageDirs {
		paths, _ := filepath.Glob(filepath.Join("../..", dir, "*.go")) // the pattern is valid
		set := token.NewFileSet()
		var files []*ast.File
		for _, path := range paths {
			source, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			file, err := parser.ParseFile(set, path, withPublishedNames(string(source)), parser.ParseComments)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, file)
		}

		p, err := doc.NewFromFiles(set, files, dir, doc.AllDecls)
		if err != nil {
			t.Fatal(err)
		}
		for _, declared := range p.Types {
			prefix := cmp.Or(publishedAs[name], name)
			if name == "protocol" {
				prefix = cmp.Or(protocolPrefixes[filepath.Base(set.File(declared.Decl.Pos()).Name())], "api")
				d.published["protocol."+declared.Name] = prefix + "." + declared.Name
			}
			d.types[prefix+"."+declared.Name] = declared
		}
	}
}

// deriver collects schemas.
type deriver struct {
	t         *testing.T
	types     map[string]*doc.Type // by the name of the schema
	published map[string]string    // protocol.Code -> service.Code
	schemas   map[string]schema
}

// String returns the schemas as they appear under components.
func (d *deriver) String() string {
	var root yaml.Node
	if err := root.Encode(d.schemas); err != nil {
		d.t.Fatal(err)
	}
	joinShort(&root)
	var text strings.Builder
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	if err := encoder.Encode(&root); err != nil {
		d.t.Fatal(err)
	}
	return regexp.MustCompile(`(?m)^(.)`).ReplaceAllString(text.String(), "    $1")
}

// joinShort puts each short list or map on one line, and returns the approximate length of n.
func joinShort(n *yaml.Node) int {
	length := len(n.Value) + 2
	for _, child := range n.Content {
		length += joinShort(child)
	}
	if n.Kind != yaml.ScalarNode && length < 85 {
		n.Style = yaml.FlowStyle
	}
	return length
}

// declaration returns the package and the definition of a type.
func (d *deriver) declaration(name string) (string, ast.Expr) {
	if d.types[name] == nil {
		d.t.Fatalf("unknown type %s: add its package to packageDirs, or its schema to overrides", name)
	}
	pkg, local, _ := strings.Cut(name, ".")
	if d.published["protocol."+local] == name {
		pkg = "protocol"
	}
	return pkg, d.types[name].Decl.Specs[0].(*ast.TypeSpec).Type
}

// add derives the schema of a named type. For a string type, the declared constants become the
// enum.
func (d *deriver) add(name string) {
	s := d.schemaOf(d.declaration(name))
	s.Description = d.describe(d.types[name].Doc)
	for _, constants := range d.types[name].Consts {
		ast.Inspect(constants.Decl, func(n ast.Node) bool {
			if literal, ok := n.(*ast.BasicLit); ok && literal.Kind == token.STRING {
				s.Enum = append(s.Enum, strings.Trim(literal.Value, `"`))
			}
			return true
		})
	}
	if name == "sinkapi.ColumnType" { // the decimals are no constants
		s.Pattern = "^(" + strings.Join(s.Enum, "|") + `|decimal\([0-9]{1,2}, ?[0-9]{1,2}\))$`
		s.Enum = nil
	}

	for _, key := range slices.Sorted(maps.Keys(overrides)) {
		if field, ok := strings.CutPrefix(key, name+"."); ok {
			override := overrides[key]
			declared, ok := s.Properties[field]
			if !ok && field != "kafka" { // only a Kafka record has that field
				s.Required = append(s.Required, field)
			}
			override.Description = declared.Description
			s.Properties[field] = override
		}
	}

	if strings.HasSuffix(name, "Request") { // a flag that is left out is false
		s.Required = slices.DeleteFunc(s.Required, func(m string) bool { return s.Properties[m].Type == "boolean" })
	}
	d.schemas[name] = s
}

func (d *deriver) qualify(pkg string, name ast.Expr) string {
	if _, local := name.(*ast.Ident); local {
		return d.publishedName(pkg + "." + types.ExprString(name))
	}
	return d.publishedName(types.ExprString(name))
}

func (d *deriver) publishedName(name string) string { return cmp.Or(d.published[name], name) }

// schemaOf returns the schema of the JSON that encoding/json produces for the type expr in package
// pkg.
func (d *deriver) schemaOf(pkg string, expr ast.Expr) schema {
	for _, name := range []string{types.ExprString(expr), d.qualify(pkg, expr)} {
		if s, ok := overrides[name]; ok {
			return s
		}
	}

	switch e := expr.(type) {
	case *ast.StarExpr:
		return d.schemaOf(pkg, e.X).orNull()
	case *ast.ArrayType:
		return schema{Type: "array", Items: new(d.schemaOf(pkg, e.Elt))}
	case *ast.MapType:
		return schema{Type: "object", Values: new(d.schemaOf(pkg, e.Value))}
	case *ast.StructType:
		s := schema{Type: "object", Properties: map[string]schema{}}
		for _, field := range e.Fields.List {
			d.addField(&s, pkg, field)
		}
		return s
	}

	name := d.qualify(pkg, expr)
	pkg, definition := d.declaration(name)
	if _, isStruct := definition.(*ast.StructType); isStruct || len(d.types[name].Consts) > 0 {
		return ref(name)
	}
	return d.schemaOf(pkg, definition)
}

func (d *deriver) addField(s *schema, pkg string, field *ast.Field) {
	target := field.Type
	pointer, isPointer := target.(*ast.StarExpr)
	if isPointer {
		target = pointer.X
	}

	if field.Names == nil {
		embedded := d.schemaOf(d.declaration(d.qualify(pkg, target)))
		maps.Copy(s.Properties, embedded.Properties)
		if !isPointer {
			s.Required = append(s.Required, embedded.Required...)
		}
		return
	}

	if field.Tag == nil {
		return
	}
	name, options, _ := strings.Cut(reflect.StructTag(strings.Trim(field.Tag.Value, "`")).Get("json"), ",")
	if name == "-" {
		return
	}

	if !strings.Contains(options, "omit") { // without omitempty or omitzero, a nil pointer becomes null
		s.Required = append(s.Required, name)
		target = field.Type
	}
	property := d.schemaOf(pkg, target)
	property.Description = d.describe(cmp.Or(field.Doc, field.Comment).Text())
	s.Properties[name] = property
}

// describe turns a comment into a description of one line.
func (d *deriver) describe(comment string) string {
	return qualifiedName.ReplaceAllStringFunc(strings.Join(strings.Fields(comment), " "), d.publishedName)
}

// addQueueOptions derives two schemas for the options of a queue: one for responses, and one for
// updates.
func (d *deriver) addQueueOptions() {
	all := map[string]schema{"namespace": {Type: "string"}, "task": {Type: "string"}}
	optional := []string{"columns"}
	for _, spec := range state.OptionSpecs() {
		s := schema{Type: "integer", Format: "int64", Default: spec.Default.Int}
		switch {
		case spec.IsList():
			column := schema{Type: "object", Required: []string{"name", "type"}, Properties: map[string]schema{
				"name": {Type: "string"},
				"type": ref("sinkapi.ColumnType"),
				"from": ref("sinkapi.Root"),
				"unit": ref("sinkapi.TimeUnit"),
				"path": {Description: "By default, only the name.", Type: "array", Items: &schema{Type: "string"}},
			}}
			s = schema{Description: "A column leaves only by droppedColumns. Absent if empty.", Type: "array"}
			s.Items = &column
		case spec.Type == command.TypeBool:
			s = schema{Type: "boolean", Default: spec.Default.Bool}
		case spec.Type == command.TypeString:
			s = schema{Type: "string", Default: spec.Default.Str}
		case spec.Max < math.MaxInt64:
			s.Maximum = &spec.Max
			fallthrough
		case spec.Min > math.MinInt64:
			s.Minimum = &spec.Min
		}

		if spec.Ignored {
			s.Description = "Stored, but has no effect."
		}
		if spec.Number == command.OptRetryDelay {
			s.Description = "Responses show 1000 if the option is not set, although no delay applies then."
		}
		if spec.Default.Type == command.TypeDefault {
			s.Default = nil
			s.Description = "Overrides the settings of the sink. Only an administrator may change it. " +
				"Absent if not set."
			optional = append(optional, spec.Name)
		}
		if spec.Number == command.OptRetentionSinkHoldMaxSeconds {
			s.Description = "Limits how long retention waits for a sink. Absent if not set, which means no limit."
		}
		if spec.Number == command.OptSinkHistoryDays {
			s.Description = "For how many days fetches can read removed records from the lake. " +
				"Only an administrator may change it. Absent if not set."
		}
		if spec.Number == command.OptDroppedColumns {
			s.Description = "A request adds its entries to the list, and removes these columns from the queue. " +
				"Only an administrator may do that. Absent if empty."
		}
		all[spec.Name] = s
	}

	nullable := map[string]schema{}
	for name, s := range all {
		nullable[name] = s.orNull()
	}

	isOptional := func(name string) bool { return slices.Contains(optional, name) }
	required := slices.DeleteFunc(slices.Sorted(maps.Keys(all)), isOptional)
	d.schemas["QueueOptions"] = schema{Type: "object", Required: required, Properties: all}
	d.schemas["QueueOptionsUpdate"] = schema{
		Description: "Null resets an option to its default.", Type: "object", Properties: nullable,
	}
}

// addSinkSettings derives the schemas for the settings of a tenant's sink. A response returns each
// setting in the form in which it was set.
func (d *deriver) addSinkSettings() {
	settings := schema{
		Description: "The per-sink settings. Each may also be a string, as in the environment, or null.",
		Type:        "object",
		Properties:  map[string]schema{},
	}

	for _, setting := range config.Settings() {
		if setting.Field() == "" {
			continue
		}

		s := schema{Description: "As " + setting.Env + ".", Type: []string{"string", "null"}}
		switch {
		case setting.Kind == config.Number:
			s.Type = []string{"integer", "string", "null"}
		case setting.Kind == config.Boolean:
			s.Type = []string{"boolean", "string", "null"}
		case setting.Field() == "queues":
			s.Type = []string{"array", "string", "null"}
			s.Items = &schema{Type: "string"}
		}

		if setting.Default != "" {
			s.Description += " The default is " + strconv.Quote(setting.Default) + "."
		}
		settings.Properties[setting.Field()] = s
	}
	d.schemas["SinkSettings"] = settings

	settings.Properties = maps.Clone(settings.Properties)
	settings.Properties["enabled"] = schema{Type: "boolean", Default: true}
	settings.Properties["secretKey"] = schema{Description: "Leave it out to keep the stored one.", Type: "string"}
	d.schemas["SinkRequest"] = settings
}
