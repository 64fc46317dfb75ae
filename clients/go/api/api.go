// Package api has a type for each operation of Coterie's HTTP API, for each response, and for each
// error code. They are generated from the OpenAPI document. Send an operation with coterie.Call:
//
//	lock, err := coterie.Call(ctx, client, api.GetLock{Name: "orders"})
//
// An optional field with its zero value is not sent, so the cluster uses its default. A field of
// the type any takes a string, a []byte, or a value that encoding/json can encode. A number or
// a duration is a pointer if 0 differs from leaving it out; since Go 1.26, write Keep: new(time.Hour).
// The same holds for a text or a list that selects jobs. A negative duration is sent as 0.
//
// A setting of an existing object stays as it is if it is not sent. To remove it, name it in Unset:
//
//	api.SetTube{Tube: "mail", Unset: []string{"rate"}}
package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// An Operation is a request whose response has the type R.
type Operation[R any] interface {
	// Request returns the untyped request, and a new value for its response.
	Request() (Request, *R)
}

// A Request is an operation in its untyped form.
type Request struct {
	Method string
	// Path starts with /v1/ and includes the query. Names in it are percent-encoded.
	Path string
	// Body is encoded by [Marshal], unless it is nil.
	Body any
	// Wait is the wait in Body or Path. The client adds it to its timeouts.
	Wait time.Duration
	// IdempotencyKey is optional. By default, the client gives each write a new one.
	IdempotencyKey string
	// Authorization replaces the header with the client's access token.
	Authorization string

	// Operation is the id in the OpenAPI document, and Params has the values in Path. Both are optional.
	// A channel sends them instead of Method and Path, which is faster.
	Operation string
	Params    map[string]string
	// Urgent means that it keeps or ends a lease, and does not wait behind other calls.
	Urgent bool
	// Renews means that it keeps a lease, so it cannot wait long for a slow node.
	Renews bool
}

// A BatchCommand is a command of [RunBatch].
type BatchCommand struct{ request Request }

// Batched returns an operation as a command of [RunBatch].
func Batched[R any](op Operation[R]) BatchCommand {
	request, _ := op.Request()
	return BatchCommand{request}
}

// MarshalJSON implements [json.Marshaler].
func (c BatchCommand) MarshalJSON() ([]byte, error) {
	if c.request.IdempotencyKey != "" {
		return nil, fmt.Errorf("%s: IdempotencyKey has no effect in a batch; set that of the batch", c.request.Path)
	}
	members, err := membersOf(Marshal(c.request.Body))
	if err != nil {
		return nil, err
	}
	call := c.request.Method + " " + c.request.Path
	if c.request.Operation != "" {
		call = c.request.Operation
		for name, value := range c.request.Params {
			members[name], _ = json.Marshal(value)
		}
	}
	members["call"], _ = json.Marshal(call)
	return object(members), nil
}

// Marshal encodes the Body of a [Request]. It keeps the bytes of a [json.RawMessage] or a [Payload],
// also as the body of a job; [json.Marshal] would compact and escape them.
func Marshal(value any) ([]byte, error) {
	switch value := value.(type) {
	case Payload:
		return Marshal(json.RawMessage(value))
	case json.RawMessage:
		if json.Valid(value) {
			return bytes.TrimSpace(value), nil
		}
	case AcquireLock, ReleaseLock:
		// These are frequent, and json.Marshal would parse and copy the result again.
		return value.(json.Marshaler).MarshalJSON()
	case PutJob:
		switch body := value.Body.(type) {
		case json.RawMessage, Payload:
			value.Body = nil
			return withMember(value, "body", body)
		}
	case RunBatch:
		commands := value.Commands
		value.Commands = nil
		return withMember(value, "commands", commands)
	case []BatchCommand:
		items := make([][]byte, len(value))
		for i, command := range value {
			var err error
			if items[i], err = command.MarshalJSON(); err != nil {
				return nil, err
			}
		}
		return fmt.Appendf(nil, "[%s]", bytes.Join(items, []byte(","))), nil
	}
	return json.Marshal(value)
}

// withMember encodes a struct, and replaces one of its members.
func withMember(value any, name string, member any) ([]byte, error) {
	members, err := membersOf(json.Marshal(value))
	if err == nil {
		members[name], err = Marshal(member)
	}
	return object(members), err
}

// membersOf returns the members of an encoded object; null has none.
func membersOf(encoded []byte, err error) (map[string]json.RawMessage, error) {
	members := map[string]json.RawMessage{}
	if err == nil && string(encoded) != "null" {
		err = json.Unmarshal(encoded, &members)
	}
	return members, err
}

// object is the reverse of membersOf.
func object(members map[string]json.RawMessage) []byte {
	var items [][]byte
	for _, name := range slices.Sorted(maps.Keys(members)) {
		items = append(items, fmt.Appendf(nil, "%q:%s", name, members[name]))
	}
	return fmt.Appendf(nil, "{%s}", bytes.Join(items, []byte(",")))
}

// A Code is the code of a problem document. Use it with [errors.Is]:
//
//	errors.Is(err, api.ErrLockHeld)
type Code string

// Error returns the code.
func (c Code) Error() string { return string(c) }

// A Payload is the body of a job, or the data of a ticket or a task, as JSON.
type Payload json.RawMessage

// Decode stores the payload in v, like [json.Unmarshal]. A *[]byte gets the result of
// [Payload.Bytes]. For any other v, a payload that was put as bytes must contain JSON, as those from
// clients of beanstalkd often do.
func (p Payload) Decode(v any) error {
	if bytes, ok := v.(*[]byte); ok {
		*bytes = p.Bytes()
		return nil
	}
	if content, ok := p.wrappedBytes(); ok {
		// A struct would ignore the member of the wrapper, and stay empty without an error.
		return json.Unmarshal(content, v)
	}
	return json.Unmarshal(p, v)
}

// wrappedBytes returns the content of a payload that was put as bytes, which has the form {"base64": …}.
func (p Payload) wrappedBytes() ([]byte, bool) {
	if !bytes.Contains(p, []byte(`"base64"`)) {
		return nil, false
	}
	var object map[string][]byte
	ok := json.Unmarshal(p, &object) == nil && len(object) == 1 && object["base64"] != nil
	return object["base64"], ok
}

// Bytes returns the content of a payload that was put as text or bytes, and the JSON of any other.
// For null, it returns nil.
func (p Payload) Bytes() []byte {
	if string(p) == "null" {
		return nil
	}
	var text string
	if json.Unmarshal(p, &text) == nil {
		return []byte(text)
	}
	if content, ok := p.wrappedBytes(); ok {
		return content
	}
	return p
}

// String returns [Payload.Bytes] as a string.
func (p Payload) String() string { return string(p.Bytes()) }

// MarshalJSON implements [json.Marshaler].
func (p Payload) MarshalJSON() ([]byte, error) { return json.RawMessage(p).MarshalJSON() }

// UnmarshalJSON implements [json.Unmarshaler].
func (p *Payload) UnmarshalJSON(data []byte) error {
	return (*json.RawMessage)(p).UnmarshalJSON(data)
}

// withNulls encodes a struct, and adds null for each of these members.
func withNulls(names []string, value any) ([]byte, error) {
	body, err := json.Marshal(value)
	if err != nil || len(names) == 0 {
		return body, err
	}
	members, err := membersOf(body, nil)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if members[name] != nil {
			return nil, fmt.Errorf("%s has a value, and is also in Unset", name)
		}
		members[name] = nil
	}
	return json.Marshal(members)
}

// payload encodes bytes so that readers can tell them from text.
type payload struct{ value any }

func (p payload) MarshalJSON() ([]byte, error) {
	if bytes, ok := p.value.([]byte); ok {
		return json.Marshal(map[string][]byte{"base64": append([]byte{}, bytes...)})
	}
	return json.Marshal(p.value)
}

// idList encodes a nil slice as an empty list, because the cluster refuses null.
type idList []int64

func (l idList) MarshalJSON() ([]byte, error) { return json.Marshal(append([]int64{}, l...)) }

// duration is rounded up to milliseconds, the resolution of the cluster. A negative one means now,
// as for a timer.
type duration time.Duration

func (d duration) String() string {
	return fmt.Sprintf("%dms", (max(time.Duration(d), 0) + time.Millisecond - 1).Milliseconds())
}

func (d duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

type param struct {
	name  string
	value any
}

// with fills in the names in braces of the path, and appends the other parameters that are set.
func (r Request) with(params ...param) Request {
	r.Params = map[string]string{}
	query := url.Values{}
	for _, p := range params {
		before, after, isInPath := strings.Cut(r.Path, "{"+p.name+"}")
		value := reflect.ValueOf(p.value)
		if !isInPath && value.IsZero() {
			continue
		}
		text := format(reflect.Indirect(value).Interface())
		if r.Params[p.name] = text; isInPath {
			r.Path = before + url.PathEscape(text) + after
		} else {
			query.Set(p.name, text)
		}
		if !utf8.ValidString(text) {
			r.Operation = "" // JSON would change the text. A node refuses the path.
		}
	}
	if len(query) > 0 {
		r.Path += "?" + query.Encode()
	}
	return r
}

func format(value any) string {
	switch value := value.(type) {
	case time.Duration:
		return duration(value).String()
	case time.Time:
		return value.Format(time.RFC3339Nano)
	}
	return fmt.Sprint(value)
}
