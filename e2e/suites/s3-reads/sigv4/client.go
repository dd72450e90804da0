package sigv4

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Credentials are an access key, with a token if it belongs to a session.
type Credentials struct {
	ID     string `json:"id"`
	Secret string `json:"secret"`
	Token  string `json:"token"`
}

// Sign adds an Authorization header that covers the request's present headers, but not its body.
func (c Credentials) Sign(r *http.Request, region string, now time.Time) {
	r.Header.Set("X-Amz-Date", now.UTC().Format(TimeFormat))
	r.Header.Set("X-Amz-Content-Sha256", UnsignedPayload)
	if c.Token != "" {
		r.Header.Set("X-Amz-Security-Token", c.Token)
	}
	signer, names := Signer{c.Secret, region, now}, headerNames(r)
	r.Header.Set("Authorization", fmt.Sprintf("%s Credential=%s/%s, SignedHeaders=%s, Signature=%s",
		Algorithm, c.ID, signer.Scope(), strings.Join(names, ";"), signer.Request(r, names, UnsignedPayload)))
}

// Presign adds a signature to the query. It covers the request's present headers.
func (c Credentials) Presign(r *http.Request, region string, now time.Time, lifetime time.Duration) {
	signer, names := Signer{c.Secret, region, now}, headerNames(r)
	query := r.URL.Query()
	query.Set("X-Amz-Algorithm", Algorithm)
	query.Set("X-Amz-Credential", c.ID+"/"+signer.Scope())
	query.Set("X-Amz-Date", now.UTC().Format(TimeFormat))
	query.Set("X-Amz-Expires", strconv.Itoa(int(lifetime.Seconds())))
	query.Set("X-Amz-SignedHeaders", strings.Join(names, ";"))
	if c.Token != "" {
		query.Set("X-Amz-Security-Token", c.Token)
	}
	r.URL.RawQuery = query.Encode()
	r.URL.RawQuery += "&X-Amz-Signature=" + signer.Request(r, names, UnsignedPayload)
}

func headerNames(r *http.Request) []string {
	names := []string{"host"}
	for name := range r.Header {
		names = append(names, strings.ToLower(name))
	}
	slices.Sort(names)
	return names
}
