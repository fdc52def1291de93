# Rules for Prometheus: an alert for each problem of a node, with its remedy, and one if the node is off.
groups:
  - name: meshpacs
    rules:
      - alert: MeshpacsTrouble
        expr: max without (what, mend) (meshpacs_trouble) > 0
        for: 10m
        annotations:
          description: '{{ range printf "meshpacs_trouble{instance=%q,trouble=%q}" $labels.instance $labels.trouble
            | query }}{{ .Labels.what }} {{ .Labels.mend }}{{ end }}'
      # The problems of other clinics, unless Prometheus reads their own nodes.
      - alert: MeshpacsClinicTrouble
        expr: max by (name, kind) (meshpacs_clinic_trouble) unless on (name) meshpacs_info
        for: 10m
        annotations:
          description: '{{ with printf "meshpacs_clinic_trouble{name=%q,kind=%q}" $labels.name $labels.kind
            | query }}{{ . | first | label "what" }} {{ . | first | label "mend" }}{{ end }}'
      - alert: MeshpacsDown
        expr: up{job="meshpacs"} == 0
        for: 10m
        annotations: {description: The node does not answer. Type `sudo systemctl status meshpacs` there.}
