package callers

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"time"

	"sidecar.io/e2e/suites/s3-reads/stores"
)

const (
	account = "123456789012"
	roleARN = "arn:aws:iam::" + account + ":role/pod"

	// A sidecar renews its first session with a quarter of this time left. All others outlast the run.
	firstLifetime = 20 * time.Second
	longLifetime  = 12 * time.Hour
)

// issuer stands for STS and the Pod Identity agent of one pod. Its sessions come from the store.
type issuer struct {
	*httptest.Server
	store *stores.Store
	token string

	mutex sync.Mutex
	// prepared is zero until the pod's application has its first session, and shortEnds has the ends of those before.
	prepared  stores.Identity
	shortEnds []time.Time
}

// containerCredentials is the response of the agent and of the sidecar.
type containerCredentials struct {
	AccessKeyId, SecretAccessKey, Token, AccountId string
	Expiration                                     time.Time
}

func startIssuer(store *stores.Store) *issuer {
	i := &issuer{store: store, token: rand.Text()}
	i.Server = httptest.NewServer(i)
	return i
}

func (i *issuer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	action := r.PostFormValue("Action")
	answer := func(result string) {
		fmt.Fprintf(w, "<%[1]sResponse><%[1]sResult>%s</%[1]sResult></%[1]sResponse>", action, result)
	}
	if action == "GetCallerIdentity" {
		answer("<Arn>arn:aws:sts::" + account + ":assumed-role/pod/" + rand.Text() + "</Arn>")
		return
	}
	if r.Header.Get("Authorization") != i.token && r.PostFormValue("WebIdentityToken") != i.token {
		http.Error(w, "wrong token", http.StatusForbidden)
		return
	}
	switch s, err := i.issue(); {
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	case r.Method == http.MethodGet:
		json.NewEncoder(w).Encode(containerCredentials{s.ID, s.Secret, s.Token, account, s.Expires.UTC()})
	default:
		answer(fmt.Sprintf("<Credentials><AccessKeyId>%s</AccessKeyId><SecretAccessKey>%s</SecretAccessKey>"+
			"<SessionToken>%s</SessionToken><Expiration>%s</Expiration></Credentials>",
			s.ID, s.Secret, s.Token, s.Expires.UTC().Format(time.RFC3339)))
	}
}

func (i *issuer) issue() (stores.Identity, error) {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	if i.prepared.ID != "" {
		return i.prepared, nil
	}
	session, err := i.store.NewSession(stores.PodRole, firstLifetime)
	i.shortEnds = append(i.shortEnds, session.Expires)
	return session, err
}

// prepareLongSession gets the session for all later calls, so that a busy store cannot delay a renewal.
func (i *issuer) prepareLongSession() (err error) {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	i.prepared, err = i.store.NewSession(stores.PodRole, longLifetime)
	return err
}

func (i *issuer) hasSessionEndingBetween(from, to time.Time) bool {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	return slices.ContainsFunc(i.shortEnds, func(end time.Time) bool { return end.After(from) && end.Before(to) })
}
