package protocol

import "encoding/json"

// IcebergConfigResponse is the response of GET /iceberg/v1/config. It has no properties: readers
// bring their own settings for the bucket.
type IcebergConfigResponse struct {
	Defaults  struct{} `json:"defaults"`
	Overrides struct{} `json:"overrides"`
	// Endpoints are the supported operations. Clients refuse other operations without sending a
	// request.
	Endpoints []string `json:"endpoints"`
}

// IcebergNamespacesResponse lists namespaces. In the protocol, a namespace is a list of levels.
// Here it always has a single level.
type IcebergNamespacesResponse struct {
	Namespaces [][]string `json:"namespaces"`
}

// IcebergNamespaceResponse describes a namespace.
type IcebergNamespaceResponse struct {
	Namespace  []string `json:"namespace"`
	Properties struct{} `json:"properties"`
}

// IcebergTablesResponse lists the tables of a namespace, sorted by name, in one page.
type IcebergTablesResponse struct {
	Identifiers []IcebergIdentifier `json:"identifiers"`
}

// IcebergIdentifier names a table.
type IcebergIdentifier struct {
	Namespace []string `json:"namespace"`
	Name      string   `json:"name"`
}

// IcebergTableResponse has the published version of a table.
type IcebergTableResponse struct {
	MetadataLocation string          `json:"metadata-location"` // s3://bucket/key
	Metadata         json.RawMessage `json:"metadata"`          // the content of that object, with write.data.path
	Config           struct{}        `json:"config"`
}

// IcebergErrorResponse is the body of the catalog's errors.
type IcebergErrorResponse struct {
	Error IcebergError `json:"error"`
}

// IcebergError is an error as Iceberg clients expect it.
type IcebergError struct {
	Message Text   `json:"message"`
	Type    string `json:"type"` // the name of an exception of Iceberg's Java library
	Code    int    `json:"code"` // the HTTP status
}
