package callers

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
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
	// prepared is zero until the pod's application has its first session.
	prepared stores.Identity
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
	return i.store.NewSession(stores.PodRole, firstLifetime)
}

// prepareLongSession gets the session for all later calls, so that a busy store cannot delay a renewal.
func (i *issuer) prepareLongSession() (err error) {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	i.prepared, err = i.store.NewSession(stores.PodRole, longLifetime)
	return err
}
