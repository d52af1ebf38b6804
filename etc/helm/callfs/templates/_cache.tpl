{{/* Refuse values with which the read cache cannot work. The schema's errors would not give the reason. */}}
{{- define "callfs.checkCache" -}}
{{- if (.Values.readCache).enabled -}}
{{- if ne .Values.mode "stateless" -}}
{{- fail "readCache needs a bucket, and only stateless mode has one. Set readCache.enabled to false." -}}
{{- end -}}
{{- range $key := list "s3_cache_path" "s3_cache_size" -}}
{{- if hasKey ($.Values.config.backend | default dict) $key -}}
{{- $advice := "Remove it and use readCache.size, or set readCache.enabled to false." -}}
{{- fail (printf "config.backend.%s conflicts with readCache, which manages that setting. %s" $key $advice) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A Kubernetes quantity in MiB, rounded up. The result is an integer, because Helm prints large floats as 1e+06. */}}
{{- define "callfs.mebibytes" -}}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) -}}
{{- $decimal := dict "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 -}}
{{- $binary := dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{- $bytes := mulf (trimSuffix $unit (toString .)) (get (merge $decimal $binary) $unit) -}}
{{ divf $bytes 0x1p20 | ceil | int64 }}
{{- end -}}

{{/*
The limit of the read cache's volume in MiB, such as 5888 for a cache of 5Gi. The kubelet evicts a pod that exceeds
it, and may count more than the node does: preallocated blocks, and files that were deleted while it was measuring.
*/}}
{{- define "callfs.cacheVolumeMebibytes" -}}
{{- $size := include "callfs.mebibytes" .Values.readCache.size -}}
{{ add $size (div $size 10) 256 }}
{{- end -}}

{{/* The resources of a node. The scheduler ignores the limit of an emptyDir, so the cache needs a request. */}}
{{- define "callfs.nodeResources" -}}
{{- $resources := deepCopy (.Values.resources | default dict) -}}
{{- if (.Values.readCache).enabled -}}
{{- $volume := include "callfs.cacheVolumeMebibytes" . | int64 -}}
{{- $limit := dig "limits" "ephemeral-storage" "" $resources -}}
{{- if not $limit -}}
{{- $resources = mergeOverwrite (dict "requests" (dict "ephemeral-storage" (printf "%dMi" $volume))) $resources -}}
{{- else if le (include "callfs.mebibytes" $limit | int64) $volume -}}
{{- $advice := printf "Raise it above %dMi, with room for logs and /tmp, or lower readCache.size." $volume -}}
{{- fail (printf "The read cache does not fit into resources.limits.ephemeral-storage. %s" $advice) -}}
{{- end -}}
{{- end -}}
{{ toYaml $resources }}
{{- end -}}
