package origin

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"sidecar.io/e2e/suites/s3-reads/sigv4"
)

// controlPrefix cannot be the name of a bucket.
const controlPrefix = "/_control/"

// Duration is written as "1.5s" in JSON.
type Duration time.Duration

// UnmarshalText parses a duration in Go's syntax.
func (d *Duration) UnmarshalText(text []byte) error {
	parsed, err := time.ParseDuration(string(text))
	*d = Duration(parsed)
	return err
}

type keyRequest struct {
	sigv4.Credentials
	Denied    bool     `json:"denied"`
	ExpiresIn Duration `json:"expiresIn"`
}

type clockRequest struct {
	Advance Duration `json:"advance"`
	Key     string   `json:"key"`
}

type cutRequest struct {
	Prefix string `json:"prefix"`
}

// controlAPI returns the HTTP interface for tests in other processes. README.md describes it.
func (o *Origin) controlAPI() http.Handler {
	mux := http.NewServeMux()
	command(mux, "PUT /buckets/{name}", func(r *http.Request, config BucketConfig) error {
		o.AddBucket(r.PathValue("name"), config)
		return nil
	})
	command(mux, "PUT /objects/{path...}", func(r *http.Request, recipe Recipe) error {
		return o.Put(r.PathValue("path"), recipe.Build())
	})
	command(mux, "DELETE /objects/{path...}", func(r *http.Request, _ struct{}) error {
		return o.Delete(r.PathValue("path"))
	})
	command(mux, "POST /keys", func(_ *http.Request, request keyRequest) error {
		key := Key{Credentials: request.Credentials, Denied: request.Denied}
		if request.ExpiresIn != 0 {
			key.Expires = o.Now().Add(time.Duration(request.ExpiresIn))
		}
		o.AddKey(key)
		return nil
	})
	command(mux, "POST /keys/{id}/expire", func(r *http.Request, _ struct{}) error {
		o.ExpireKey(r.PathValue("id"))
		return nil
	})
	command(mux, "POST /clock", func(_ *http.Request, request clockRequest) error {
		if request.Key == "" {
			o.AdvanceClock(time.Duration(request.Advance))
		} else {
			o.AdvanceKeyClock(request.Key, time.Duration(request.Advance))
		}
		return nil
	})
	command(mux, "PUT /pace", func(_ *http.Request, pace Pace) error {
		o.SetPace(pace)
		return nil
	})
	command(mux, "POST /faults", func(_ *http.Request, fault Fault) error {
		if !slices.Contains(actions, fault.Action) || fault.Action == Fail && fault.Status < http.StatusMultipleChoices {
			return fmt.Errorf("the action must be one of %v, and %q needs the status of a failure", actions, Fail)
		}
		o.AddFault(fault)
		return nil
	})
	command(mux, "POST /cut", func(_ *http.Request, request cutRequest) error {
		o.CutResponses(request.Prefix)
		return nil
	})
	mux.HandleFunc("POST /close-idle", func(http.ResponseWriter, *http.Request) { o.CloseIdle() })
	mux.HandleFunc("DELETE /faults", func(http.ResponseWriter, *http.Request) { o.clearFaults() })
	mux.HandleFunc("DELETE /counters", func(http.ResponseWriter, *http.Request) { o.resetCounters() })
	mux.HandleFunc("GET /counters", func(w http.ResponseWriter, _ *http.Request) { json.NewEncoder(w).Encode(o.Counters()) })
	return http.StripPrefix(controlPrefix[:len(controlPrefix)-1], mux)
}

// command registers a handler whose argument is the request's JSON body, which may be empty.
func command[T any](mux *http.ServeMux, pattern string, run func(*http.Request, T) error) {
	mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		var argument T
		decoder := json.NewDecoder(r.Body)
		decoder.DisallowUnknownFields()
		err := decoder.Decode(&argument)
		if err == nil || errors.Is(err, io.EOF) {
			err = run(r, argument)
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		}
	})
}
