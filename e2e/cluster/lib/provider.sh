# shellcheck shell=bash
# Selects the cluster provider: `given` if KUBECONFIG points to an external cluster, else `kind` if installed,
# else `source`. The choice is saved in the run directory, so that down and control act on the cluster that up
# started.

choose_provider() {
  if [[ -n ${KUBECONFIG:-} && $KUBECONFIG != "$RUN_DIR/kubeconfig" ]]; then
    echo given
  elif [[ -f $RUN_DIR/provider ]]; then
    cat "$RUN_DIR/provider"
  elif ! has_options && have kind && have_engine; then
    echo kind
  else
    echo source
  fi
}

save_provider() {
  mkdir -p "$RUN_DIR"
  echo "$1" >"$RUN_DIR/provider"
}

kubeconfig_path() {
  if [[ $(choose_provider) == given ]]; then echo "$KUBECONFIG"; else echo "$RUN_DIR/kubeconfig"; fi
}
