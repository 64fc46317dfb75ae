//go:build go1.26

package api

import (
	"encoding/json"
	"testing"
	"time"
)

func untyped[R any](op Operation[R]) Request {
	request, _ := op.Request()
	return request
}

func TestRequests(t *testing.T) {
	for _, test := range []struct {
		request    Request
		path, body string
	}{
		{untyped(GetLock{Name: "a/b ?"}), "/v1/locks/a%2Fb%20%3F", "null"},
		{untyped(ListLocks{Prefix: "a&b", Limit: 5}), "/v1/locks?limit=5&prefix=a%26b", "null"},
		{untyped(DeleteJob{Job: 1 << 52}), "/v1/jobs/4503599627370496/delete", "{}"},
		{untyped(AwaitTurn{Fifo: "f", Ticket: "t", Wait: time.Nanosecond}), "/v1/fifos/f/tickets/t/wait", `{"wait":"1ms"}`},
		{untyped(SetTube{Tube: "t", Keep: new(time.Second), Unset: []string{"rate"}}), "/v1/tubes/t", `{"keep":"1000ms","rate":null}`},
		{untyped(SetTube{Tube: "t"}), "/v1/tubes/t", `{}`},
		{untyped(SetTube{Tube: "t", Keep: new(time.Duration)}), "/v1/tubes/t", `{"keep":"0ms"}`},
		{untyped(PutJob{Tube: "t", Body: 1, Keep: new(time.Duration)}), "/v1/tubes/t/jobs", `{"body":1,"keep":"0ms"}`},
		{untyped(SetSchedule{Name: "s", Jitter: new(time.Duration)}), "/v1/schedules/s", `{"jitter":"0ms"}`},
		{untyped(SetSchedule{Name: "s", Paused: new(bool)}), "/v1/schedules/s", `{"paused":false}`},
		{untyped(SetSchedule{Name: "s", Job: ScheduleJob{Body: []byte{255}}}), "/v1/schedules/s", `{"job":{"body":{"base64":"/w=="}}}`},
		{untyped(PurgeTube{Tube: "t"}), "/v1/tubes/t/purge", `{}`},
		{untyped(PurgeTube{Tube: "t", IDs: new([]int64)}), "/v1/tubes/t/purge", `{"ids":[]}`},
		{untyped(RetryJobs{Tube: "t", IDs: new([]int64)}), "/v1/tubes/t/retry", `{"ids":[]}`},
		{untyped(ListJobs{Tube: "t", Name: new(""), Error: new("")}), "/v1/tubes/t/jobs?error=&name=", "null"},
		{untyped(PauseTube{Tube: "t"}), "/v1/tubes/t/pause", `{"for":"0ms"}`},
		{untyped(PutJob{Tube: "t", Body: []byte{255}}), "/v1/tubes/t/jobs", `{"body":{"base64":"/w=="}}`},
		{untyped(PutJob{Tube: "t", Body: []byte(nil)}), "/v1/tubes/t/jobs", `{"body":{"base64":""}}`},
		{untyped(TakeTasks{Pool: "p", Session: "s", Limit: new(int64)}), "/v1/pools/p/work", `{"session":"s","limit":0}`},
	} {
		body, err := json.Marshal(test.request.Body)
		if err != nil || test.request.Path != test.path || string(body) != test.body {
			t.Errorf("got %s %s, %v; want %s %s", test.request.Path, body, err, test.path, test.body)
		}
	}
}

func TestBytesAreDecodedAsTheJSONThatTheyContain(t *testing.T) {
	var got struct{ ID int }
	if err := Payload(`{"base64":"eyJpZCI6IDg4fQ=="}`).Decode(&got); err != nil || got.ID != 88 {
		t.Errorf("got %v, %v; want the id 88", got, err)
	}
	if err := Payload(`{"base64":"AP8="}`).Decode(&got); err == nil {
		t.Error("bytes that are not JSON were decoded without an error")
	}
}

func TestPayloadBytes(t *testing.T) {
	for payload, want := range map[string]string{
		`"text"`: "text", `{"base64":"/w=="}`: "\xff", `{"base64":""}`: "", `null`: "", `{"a":"/w=="}`: `{"a":"/w=="}`, `7`: "7",
	} {
		var got []byte
		if err := Payload(payload).Decode(&got); err != nil || string(got) != want {
			t.Errorf("%s: got %q, %v; want %q", payload, got, err, want)
		}
	}
}
