{{/* Takes the context, a key of `patches`, and an object as YAML. Gives the object with its common metadata and its patch. */}}
{{- define "keelson.object" -}}
{{- $ := index . 0 }}{{ $object := index . 2 | fromYaml -}}
{{- $labels := dict "app.kubernetes.io/version" $.Chart.AppVersion "app.kubernetes.io/managed-by" $.Release.Service
  "helm.sh/chart" (print $.Chart.Name "-" $.Chart.Version | replace "+" "_") -}}
{{- $labels = merge $labels (include "keelson.selector" $ | fromJson) ($.Values.commonLabels | default dict) -}}
{{- $_ := merge $object.metadata (dict "namespace" $.Release.Namespace "labels" $labels) -}}
{{- with $.Values.commonAnnotations }}{{ $_ := merge $object.metadata (dict "annotations" (deepCopy .)) }}{{ end -}}
{{- with get ($.Values.patches | default dict) (index . 1) }}{{ include "keelson.patch" (list $object (deepCopy .)) }}{{ end -}}
{{- toYaml $object -}}
{{- end }}

{{/* Takes a map and a patch, and changes the map. Items of lists are merged by their names, and null removes a field. */}}
{{- define "keelson.patch" -}}
{{- $object := index . 0 -}}
{{- range $key, $new := index . 1 -}}
  {{- $old := get $object $key -}}
  {{- if kindIs "invalid" $new -}}
    {{- $_ := unset $object $key -}}
  {{- else if and (kindIs "map" $old) (kindIs "map" $new) -}}
    {{- include "keelson.patch" (list $old $new) -}}
  {{- else if and (kindIs "slice" $old) $old (kindIs "map" (first $old)) (first $old).name -}}
    {{- range $item := $new -}}
      {{- $same := dict -}}
      {{- range $old }}{{ if eq .name $item.name }}{{ $same = . }}{{ end }}{{ end -}}
      {{- if $same }}{{ include "keelson.patch" (list $same $item) }}{{ else }}{{ $old = append $old $item }}{{ end -}}
    {{- end -}}
    {{- $_ := set $object $key $old -}}
  {{- else -}}
    {{- $_ := set $object $key $new -}}
  {{- end -}}
{{- end -}}
{{- end }}
